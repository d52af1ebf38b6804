export const matcher = (text) => (name) => text.toLowerCase().split(/\s+/).every((word) => name.toLowerCase().includes(word));
export const searchQuery = (text) => ({ name: /[*?]/.test(text) ? text : `*${text.replaceAll("[", "[[]")}*` });
