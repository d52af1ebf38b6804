// The webhooks page.

import { confirmFolder, levelOn } from "../account/key-access.js";
import { call, get } from "../common/api.js";
import { confirm, showForm } from "../common/dialogs.js";
import { dateText, numberText, sentence } from "../common/format.js";
import { useLoad } from "../common/hooks.js";
import { html, useState } from "../common/preact.js";
import { notify } from "../common/toasts.js";
import { Action, Check, Field, Loaded, Table } from "../common/widgets.js";
import { Badge, Heading, showSecret, usePolling } from "./widgets.js";

const REFRESH_MS = 5000;
const KINDS = [["created", "Created"], ["modified", "Modified"], ["attributes", "Attributes changed"], ["moved", "Moved"], ["deleted", "Deleted"]];
const TONES = { active: "good", failing: "caution", disabled: "bad" };

/** Return the tone, name and reason of a webhook's one current state. A failed test counts until the next delivery. */
function stateOf(hook, failedTest, isFolderMissing) {
  if (hook.state !== "active") return [TONES[hook.state], sentence(hook.state), hook.last_error];
  if (failedTest && failedTest.lastDeliveredAt === hook.last_delivered_at) {
    return ["caution", "Test failed", `${dateText(failedTest.at, true)}: ${failedTest.error}`];
  }
  if (isFolderMissing) return ["caution", "No folder", `${hook.path} does not exist`];
  return [TONES.active, "Active"];
}

const filtersText = ({ name, kinds }) => (name ? ` to ${name}` : "") + (kinds.length ? ` (${kinds.join(", ")})` : "");

function State({ hook, failedTest }) {
  // Creating, moving or deleting the folder causes a delivery.
  const { data: level } = useLoad((signal) => levelOn(hook.path, undefined, signal), [hook.last_delivered_at]);
  const [tone, name, reason] = stateOf(hook, failedTest, level === null);
  return html`
    <${Badge} tone=${tone}>${name}<//>
    ${reason && html`<small>${sentence(reason)}</small>`}
    <small>${hook.last_delivered_at ? `Last delivery: ${dateText(hook.last_delivered_at, true)}` : "No delivery recorded"}</small>
  `;
}

export function Webhooks() {
  const result = useLoad((signal) => get("webhooks", signal));
  const [failedTests, setFailedTests] = useState({});
  usePolling(result.reload, REFRESH_MS);

  async function add() {
    const fields = html`
      <${Field} name="url" label="URL" type="url" placeholder="https://" required />
      <${Field} name="path" label="Folder" initial="/" hint="Changes in this folder and below it are sent." required />
      <${Field} name="name" label="Names" placeholder="All" hint="A pattern such as *.mp4. Moved and deleted folders match every pattern." />
      <fieldset class="admin-choices">
        <legend>Changes</legend>
        ${KINDS.map(([kind, label]) => html`<${Check} name=${kind} label=${label} initial />`)}
      </fieldset>
    `;
    async function submit(values) {
      const kinds = KINDS.map(([kind]) => kind).filter((kind) => values[kind]);
      if (!kinds.length) throw new Error("Choose at least one kind of change.");
      await confirmFolder(values.path.replace(/^\/*/, "/"), "The webhook sends nothing");
      return call("POST", "webhooks", { url: values.url, path: values.path, name: values.name || null, kinds: kinds.length < KINDS.length ? kinds : [] });
    }
    const hook = await showForm("Add a webhook", fields, { label: "Add", submit });
    if (!hook) return;
    result.reload();
    await showSecret("Webhook added", "Signing secret", hook.secret, "The receiver needs it to verify the messages.");
  }
  async function test(hook) {
    const { delivered, status, error } = await call("POST", `webhooks/${hook.id}/test`);
    const failure = delivered ? undefined : { error, at: new Date(), lastDeliveredAt: hook.last_delivered_at };
    setFailedTests((others) => ({ ...others, [hook.id]: failure }));
    notify(delivered ? `The test message was delivered, with status ${status}.` : "The test message was not delivered.");
    result.reload();
  }
  async function enable(hook) {
    await call("POST", `webhooks/${hook.id}/enable`);
    notify("Delivery is being retried.");
    result.reload();
  }
  async function remove(hook) {
    const text = `${hook.url} receives no more changes, and its backlog is discarded. This cannot be undone.`;
    if (await confirm("Delete this webhook?", text, "Delete", () => call("DELETE", `webhooks/${hook.id}`))) result.reload();
  }

  const actions = (hook) => html`
    <${Action} run=${() => test(hook)}>Test<//>
    ${hook.state !== "active" && html`<${Action} run=${() => enable(hook)}>${hook.state === "disabled" ? "Enable" : "Retry now"}<//>`}
    <${Action} class="danger" run=${() => remove(hook)}>Delete<//>
  `;
  const columns = [
    ["URL", (hook) => html`${hook.url}<small>Changes in ${hook.path}${filtersText(hook)}</small>`],
    ["State", (hook) => html`<${State} hook=${hook} failedTest=${failedTests[hook.id]} />`],
    ["Backlog", (hook) => numberText(hook.backlog)],
    ["", actions],
  ];
  const empty = "No webhooks. A webhook sends each change in a folder to a URL.";
  return html`
    <${Heading} title="Webhooks">
      <div class="buttons"><button onClick=${result.reload}>Refresh</button><button class="main" onClick=${add}>Add webhook</button></div>
    <//>
    <${Loaded} result=${result}>
      ${({ webhooks }) => html`<${Table} label="Webhooks" columns=${columns} rows=${webhooks} keyOf=${(hook) => hook.id} empty=${empty} />`}
    <//>
  `;
}
