// The parts of a directory's policy, and the forms that change them.

import { call, get, urlOf } from "../common/api.js";
import { showForm } from "../common/dialogs.js";
import { countText, durationText, sentence, sizeText } from "../common/format.js";
import { nameOf } from "../common/paths.js";
import { html } from "../common/preact.js";
import { changedSettings, COUNT, DURATION, FLAG, QUOTA_SETTINGS, Settings, SIZE, TEXT, valueText } from "./values.js";

const ESTIMATE_MS = 5000;
const MAX_NAMES = 5;
const PUBLISHER_NAMES = { administrators: "Administrators", managers: "Managers of the folder", writers: "Managers and writers" };
const PUBLISHERS = { ...TEXT, show: (value) => PUBLISHER_NAMES[value], options: [["", "The server's setting"], ...Object.entries(PUBLISHER_NAMES)] };

const QUOTA_HINTS = {
  quota: "The quotas of the folders above also apply.",
  child_quota: "Each subfolder gets the limits that it does not set itself. Its deleted files and old versions must also fit into them, or the oldest are purged.",
};

/** The settings of each part. `none` describes a value of 0 or null. `isForBuckets` limits a part to top-level folders. */
export const PARTS = {
  history: {
    title: "History",
    settings: [
      { name: "keep", label: "Keep deleted files for", kind: DURATION, none: "Not kept", hint: "For example 30 days, or 0 to keep nothing" },
      { name: "overwrites", label: "Keep old versions", kind: FLAG },
      { name: "purgeable", label: "Purge when space is short", kind: FLAG, hint: "Otherwise only the history of applications and under a quota of each subfolder is purged, and writes are refused." },
      { name: "firm", label: "Firm retention", kind: FLAG, hint: "Nobody can destroy the history early. For top-level folders only." },
    ],
  },
  expire_after: {
    title: "Expiry",
    settings: [{ name: "expire_after", label: "Delete files after", kind: DURATION, none: "Never", hint: "Counted from a file's last change. For example 10 min or 7 days, or 0 for never" }],
  },
  storage: {
    title: "Storage",
    settings: [
      { name: "survive", label: "Zone failures to survive", kind: COUNT, hint: "0 stores one copy, and 1 adds a replica in another zone." },
      { name: "min_survive", label: "Tolerance before a write succeeds", kind: COUNT },
      { name: "shards", label: "Erasure coding", kind: TEXT, none: "Whole copies", hint: "Data and parity shards, such as 4+2, or none" },
      { name: "shards_from", label: "Erasure-code files from", kind: SIZE, hint: "For example 16 MiB" },
      { name: "s3_after", label: "Move to S3 after", kind: DURATION, none: "Never", hint: "For example 90 days, or 0 for never" },
    ],
  },
  quota: { title: "Quota", settings: QUOTA_SETTINGS },
  child_quota: { title: "Quota of each subfolder", settings: QUOTA_SETTINGS },
  others_may_create: {
    title: "Access",
    settings: [{ name: "others_may_create", label: "Others may create entries", kind: FLAG, hint: "Applies to users without a grant." }],
  },
  may_publish: {
    title: "Publishing",
    isForBuckets: true,
    settings: [{ name: "may_publish", label: "Who may publish", kind: PUBLISHERS, none: "The server's setting", hint: "Published files can be read without signing in." }],
  },
};

export const Warnings = ({ warnings }) =>
  warnings.map((text) => html`<p class="admin-warning"><strong>Warning:</strong> ${sentence(text)}.</p>`);

/** The new values. A confirmation repeats them, because it covers the form. */
function NewValues({ part, changes }) {
  const row = (setting) => {
    const value = changes[setting.name];
    const text = value === null ? (part === "child_quota" ? "No limit" : "Inherited") : valueText({ setting, value });
    return html`<li>${setting.label}: <strong>${text}</strong></li>`;
  };
  return html`<ul>${PARTS[part].settings.filter(({ name }) => name in changes).map(row)}</ul>`;
}

const confirmValues = (title, part, changes, effect, submit) =>
  showForm(title, html`<${NewValues} part=${part} changes=${changes} />${effect}`, { label: "Apply", danger: true, submit });

/** Add up the pages of a dry run. In a large tree, the sum covers only the files that were examined in time. */
async function estimate(path, storage) {
  const deadline = performance.now() + ESTIMATE_MS;
  const sum = { files: 0, disk_bytes: 0, s3_bytes: 0, new_disk_bytes: 0, new_s3_bytes: 0 };
  let cursor, page;
  do {
    page = await call("PATCH", urlOf(path, { dry_run: true, cursor }, "policy"), { storage });
    for (const name of Object.keys(sum)) sum[name] += page.estimate[name];
    cursor = page.estimate.next_cursor;
  } while (cursor && performance.now() < deadline);
  return { ...sum, free: page.estimate.free_bytes, isPartial: Boolean(cursor), warnings: page.warnings };
}

async function confirmStorage(path, storage, submit) {
  const found = await estimate(path, storage);
  const isTooLarge = found.free !== null && found.new_disk_bytes - found.disk_bytes > found.free;
  const shortage = isTooLarge ? [`only ${sizeText(found.free)} are free; add a disk or a node`] : [];
  const change = (before, after) => `${sizeText(before)} now, ${sizeText(after)} afterwards`;
  const text = html`
    <${NewValues} part="storage" changes=${storage} />
    <dl class="facts">
      <dt>Files</dt><dd>${found.isPartial && "The first "}${countText(found.files, "file")}</dd>
      <dt>On disks</dt><dd>${change(found.disk_bytes, found.new_disk_bytes)}</dd>
      ${found.s3_bytes + found.new_s3_bytes > 0 && html`<dt>In S3</dt><dd>${change(found.s3_bytes, found.new_s3_bytes)}</dd>`}
      ${found.free !== null && html`<dt>Free space</dt><dd>${sizeText(found.free)}</dd>`}
    </dl>
    ${found.isPartial && html`<p>The folder has more files. To examine all, run callfs policy set with --dry-run.</p>`}
    <${Warnings} warnings=${[...found.warnings, ...shortage]} />
    <p>Existing files follow the new policy in the background. A lower tolerance deletes their extra copies.</p>
  `;
  return showForm("Apply this storage policy?", text, { label: "Apply", submit });
}

/** Confirm a change of the history that cannot be undone, or that can destroy content. */
function confirmHistory(policy, changes, submit) {
  const { keep, firm } = policy.effective.history;
  if (changes.firm || (firm.value && changes.keep > keep.value)) {
    const seconds = "keep" in changes ? changes.keep : keep.value;
    const effect = html`
      <p>Deleted files in ${policy.path} stay for <strong>${seconds === null ? "the inherited period" : durationText(seconds)}</strong>.</p>
      <p>Nobody can shorten the period or free its space early, not even an administrator. The history can fill the disk.</p>
    `;
    return confirmValues("Apply firm retention?", "history", changes, effect, submit);
  }
  if (changes.keep === null || changes.keep < keep.value || ("overwrites" in changes && !changes.overwrites) || ("purgeable" in changes && changes.purgeable !== false) || "firm" in changes) {
    const effect = html`<p>Deleted and overwritten files in ${policy.path} may be kept for a shorter time, or not at all. They are now kept for ${durationText(keep.value)}.</p>`;
    return confirmValues("Reduce the history?", "history", changes, effect, submit);
  }
  return submit();
}

/** Confirm a change after which files expire, with their number. */
async function confirmExpiry(path, changes, submit) {
  const { expiring, effective } = await call("PATCH", urlOf(path, { dry_run: true }, "policy"), changes);
  if (!expiring) return submit();
  const keep = effective.history.keep.value;
  const fate = effective.s3?.versioning === "enabled" ? "stay as noncurrent S3 versions" : keep ? `stay in the trash for ${durationText(keep)}` : "cannot be restored";
  const effect = html`
    <p><strong>${!expiring.is_complete && "At least "}${countText(expiring.files, "existing file")}</strong> will be deleted in ${durationText(effective.expire_after.value)}, unless changed again. Subfolders that this leaves empty are deleted too.</p>
    <p>Expired files ${fate}. Other users' private files do not expire.</p>
  `;
  return confirmValues(`Let files in ${path} expire?`, "expire_after", changes, effect, submit);
}

/** Say which subfolders already exceed new limits. A subfolder with a limit of its own may be exempt. */
async function exceedingText(path, limits) {
  const { children, next_cursor: hasMore } = await get(urlOf(path, { limit: 1000 }, "child-usage"));
  const exceeds = (child) => Object.entries(limits).some(([name, limit]) => limit !== null && child[name] > limit);
  const names = children.filter(exceeds).map((child) => nameOf(child.path));
  const examined = `${hasMore ? "the first " : ""}${countText(children.length, "subfolder")}`;
  const doubt = children.every((child) => child.accuracy === "current") ? "" : " The usage is still being counted, so there may be more.";
  if (!names.length) return `Already above this limit: none of ${examined}.${doubt}`;
  const listed = names.slice(0, MAX_NAMES).join(", ") + (names.length > MAX_NAMES ? ", …" : "");
  return `Already above this limit: ${names.length} of ${examined} (${listed}).${doubt}`;
}

/** Confirm a new or lower quota of the subfolders, which can destroy their history. */
async function confirmChildQuota({ path, child_quota: own }, changes, submit) {
  if (!Object.entries(changes).some(([name, limit]) => limit !== null && limit < (own[name] ?? Infinity))) return submit();
  const effect = html`
    <p>${await exceedingText(path, changes).catch((error) => `The usage is unknown: ${error.message}`)}</p>
    <p>A subfolder above its quota accepts no new files. Deleted files and old versions that do not fit into a subfolder's quota are purged after a day. From then on, everybody's history there can also be purged when space is short.</p>
  `;
  return confirmValues(`Limit each subfolder of ${path}?`, "child_quota", changes, effect, submit);
}

/** Return whether a folder gets a limit from the quota of its parent's subfolders. */
function inheritsQuota({ path, quota, effective }, part) {
  const limits = part === "quota" && effective.quotas.find((each) => each.source === path);
  return Boolean(limits) && QUOTA_SETTINGS.some(({ name }) => limits[name] !== null && !(name in quota));
}

/** Show the form for one part of a policy. Resolve to a true value if it was saved. */
export function editPart(policy, part) {
  const { title, settings } = PARTS[part];
  const { value, source } = policy.effective[part] ?? {};
  const isSingleValue = settings[0].name === part;
  const own = isSingleValue ? { [part]: source === policy.path ? value : null } : policy[part];
  const placeholder = part in QUOTA_HINTS && !inheritsQuota(policy, part) ? "No limit" : "Inherit";
  const fields = html`
    ${!PARTS[part].isForBuckets && html`<p class="hint">${QUOTA_HINTS[part] ?? "An empty field inherits its value."}</p>`}
    <${Settings} settings=${settings} values=${own} placeholder=${placeholder} />
  `;
  async function submit(values) {
    // Saving the same period again resumes a policy that has stopped.
    const isResumed = part === "expire_after" && policy.effective.expire_after.is_stopped && values[part].trim();
    const changes = changedSettings(settings, isResumed ? {} : own, values, placeholder);
    if (!Object.keys(changes).length) return false;
    const apply = () => call("PATCH", urlOf(policy.path, {}, "policy"), isSingleValue ? changes : { [part]: changes });
    if (part === "storage") return (await confirmStorage(policy.path, changes, apply)) ?? notApplied();
    if (part === "history") return (await confirmHistory(policy, changes, apply)) ?? notApplied();
    if (part === "expire_after") return (await confirmExpiry(policy.path, changes, apply)) ?? notApplied();
    if (part === "child_quota") return (await confirmChildQuota(policy, changes, apply)) ?? notApplied();
    return apply();
  }
  return showForm(`${title} in ${policy.path}`, fields, { label: part === "storage" ? "Estimate…" : "Save", submit });
}

/** Keep the form open after its confirmation was canceled. */
function notApplied() {
  throw new Error("Nothing was changed.");
}
