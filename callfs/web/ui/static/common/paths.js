// Paths in the directory tree.

export const join = (folder, name) => `${folder === "/" ? "" : folder}/${name}`;
export const parentOf = (path) => path.slice(0, path.lastIndexOf("/")) || "/";
export const nameOf = (path) => path.slice(path.lastIndexOf("/") + 1);
export const isWithin = (path, folder) => path === folder || path.startsWith(join(folder, ""));
/** Return the innermost folder that contains all of these paths. */
export function commonParent(paths) {
  let folder = parentOf(paths[0]);
  for (const path of paths) while (!isWithin(parentOf(path), folder)) folder = parentOf(folder);
  return folder;
}
export const isDotSegment = (segment) => segment === "." || segment === "..";
/** Return an absolute path without empty and dot segments. */
export const cleanPath = (text) => `/${text.split("/").filter((each) => each && !isDotSegment(each)).join("/")}`;
export const encodePath = (path) => path.split("/").map(encodeURIComponent).join("/");

/** Insert a suffix before the extension: "a.txt" becomes "a (copy).txt". */
export const withSuffix = (name, suffix) => name.replace(/(?<=.)(\.[^.]*)?$/, (extension) => ` (${suffix})${extension}`);
