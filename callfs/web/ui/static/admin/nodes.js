// The nodes page.

import { get } from "../common/api.js";
import { dateText, sentence, sizeText } from "../common/format.js";
import { useLoad } from "../common/hooks.js";
import { html, useState } from "../common/preact.js";
import { Loaded, Meter, Table } from "../common/widgets.js";
import { Badge, Heading } from "./widgets.js";

const TONES = { up: "good", down: "bad", draining: "caution", checking: "caution" };

const state = (node) => html`
  <${Badge} tone=${TONES[node.state]}>${sentence(node.state)}<//>
  ${node.state === "down" && html`<small>Last seen ${dateText(node.last_seen_at, true)}</small>`}
`;

function space({ instance_id: id, zone, free_bytes: free, used_bytes: used, reclaimable_bytes: reclaimable }) {
  if (free === null) return zone === null ? "No disk" : "Unknown";
  return html`
    ${sizeText(used)} of ${sizeText(free + used)} used, ${sizeText(free)} free
    <${Meter} label="Used space on ${id}" used=${used} limit=${free + used} />
    ${reclaimable > 0 && html`<small>The history can free ${sizeText(reclaimable)} more</small>`}
  `;
}

const COLUMNS = [
  ["Node", (node) => html`${node.instance_id}<small>${node.url}</small>`],
  ["State", state],
  ["Space", space],
  ["Zone", (node) => node.zone ?? "None"],
  ["Raft role", (node) => sentence(node.role ?? "none")],
  ["Version", (node) => node.version ?? "Unknown"],
];

export function Nodes() {
  const [round, setRound] = useState(0);
  const result = useLoad((signal) => get("nodes", signal), [round]);
  return html`
    <${Heading} title="Nodes"><button onClick=${() => setRound(round + 1)}>Refresh</button><//>
    <${Loaded} result=${result}>
      ${({ nodes }) => html`<${Table} label="Nodes" columns=${COLUMNS} rows=${nodes} keyOf=${(node) => node.instance_id} />`}
    <//>
  `;
}
