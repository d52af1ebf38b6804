// Draws a QR code that the server has computed.

import { html } from "../common/preact.js";

const MARGIN = 4;

/** @param {{rows: string[], label: string}} properties In each of the `rows`, 1 is a dark module. */
export function QrCode({ rows, label }) {
  const size = rows.length + 2 * MARGIN;
  const runs = rows.flatMap((row, y) => [...row.matchAll(/1+/g)].map(({ 0: { length }, index }) => `M${index} ${y}h${length}v1h-${length}z`));
  return html`
    <svg class="qr-code" role="img" aria-label=${label} viewBox="${-MARGIN} ${-MARGIN} ${size} ${size}">
      <path d=${runs.join("")} />
    </svg>
  `;
}
