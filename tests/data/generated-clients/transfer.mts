// Follows the manual's example, which defines `client`. The test defines `base`, `key`, `file` and `names`.
function check(actual: unknown, expected: unknown) {
  if (JSON.stringify(actual) !== JSON.stringify(expected)) throw new Error(JSON.stringify({ actual, expected }));
}

async function bytesOf(blob?: Blob) {
  return blob && [...new Uint8Array(await blob.arrayBuffer())];
}

const content = { body: "", bodySerializer: () => file, headers: { "Content-Type": file.type } };
for (const name of names) {
  const stored = await client.PUT("/v1/files/{path}", { params: { path: { path: `typescript/a/${name}` } }, ...content });
  check(stored.response.status, 201);
}
const listing = await client.GET("/v1/directories/{path}", { params: { path: { path: "typescript/a" } } });
const entries = listing.data && "items" in listing.data ? listing.data.items : [];
check(entries.map((entry) => entry.name).sort(), names.sort());
for (const { path } of entries) {
  const { data } = await client.GET("/v1/files/{path}", { params: { path: { path } }, parseAs: "blob" });
  check(await bytesOf(data), await bytesOf(file));
}

const missing = await client.GET("/v1/files/{path}", { params: { path: { path: "missing" } } });
check(missing.error?.code, "FILE_NOT_FOUND");
// Fields that have a default are optional.
const link = await client.POST("/v1/links/generate", { body: { path: entries[0].path, expiry_seconds: 60 } });
check(typeof link.data?.url, "string");

const signing = await client.POST("/v1/keys", { body: { signing: true } });
const signed = await client.POST("/v1/tokens", {
  headers: { Authorization: `Bearer ${signing.data?.key}` },
  body: { path: "/typescript/", ops: ["create"], exp: Math.floor(Date.now() / 1000) + 600, max_size: file.size },
});
const written = await createClient<paths>({ baseUrl: base }).PUT("/t/{token}/v1/files/{path}", {
  params: { path: { token: signed.data?.token ?? "", path: "typescript/b/c" } },
  ...content,
});
check(written.data?.path, "/typescript/b/c");
