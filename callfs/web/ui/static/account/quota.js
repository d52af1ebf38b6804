// Formats sizes in the units in which their quota was set.

import { sizeText } from "../common/format.js";

const BINARY_UNITS = ["KiB", "MiB", "GiB", "TiB", "PiB"];
const HUNDREDTHS = new Intl.NumberFormat("en", { maximumFractionDigits: 2 });
const TENTHS = new Intl.NumberFormat("en", { maximumFractionDigits: 1 });

/** Return the power of 1024 in which a limit is a round number, or 0 if it is decimal or not round. */
function binaryPower(limit) {
  const isRound = (value) => value >= 1 && value < 10_000 && Number.isInteger(value * 4);
  return [5, 4, 3, 2, 1].find((power) => isRound(limit / 1024 ** power) && limit % 1000 ** power !== 0) ?? 0;
}

/** Format a limit: "500 GiB" or "500 GB". */
export function limitText(limit) {
  const power = binaryPower(limit);
  return power ? `${HUNDREDTHS.format(limit / 1024 ** power)} ${BINARY_UNITS[power - 1]}` : sizeText(limit);
}

/** Format a size and its limit, which can be null, in the same kind of unit: "1.2 GiB of 500 GiB". */
export function usageText(bytes, limit) {
  if (limit === null) return sizeText(bytes);
  const power = Math.min(binaryPower(limit), Math.floor(Math.log2(bytes) / 10));
  const used = power > 0 ? `${TENTHS.format(bytes / 1024 ** power)} ${BINARY_UNITS[power - 1]}` : sizeText(bytes);
  return `${used} of ${limitText(limit)}`;
}
