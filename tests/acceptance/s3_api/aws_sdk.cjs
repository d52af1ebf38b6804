// What a web application does with the AWS SDK for JavaScript. test_sdks.py runs it with the AWS_* variables.
const assert = require("node:assert/strict");
const { randomBytes } = require("node:crypto");
const { Readable } = require("node:stream");
const s3 = require("@aws-sdk/client-s3");
const { Upload } = require("@aws-sdk/lib-storage");
const { createPresignedPost } = require("@aws-sdk/s3-presigned-post");
const { getSignedUrl } = require("@aws-sdk/s3-request-presigner");

const client = new s3.S3Client({ forcePathStyle: true, maxAttempts: 1 });
const Bucket = process.argv[2];
const send = (name, input) => client.send(new s3[`${name}Command`]({ Bucket, ...input }));
const presign = (name, input) => getSignedUrl(client, new s3[`${name}Command`]({ Bucket, ...input }));
const read = async (Key, more) => Buffer.from(await (await send("GetObject", { Key, ...more })).Body.transformToByteArray());
const anonymous = async (Key) => (await fetch(`${process.env.AWS_ENDPOINT_URL}/${Bucket}/${Key}`)).status;

async function objects() {
  const Key = "docs/Grüße & co+.txt";
  await send("PutObject", { Key, Body: "hello", ContentType: "text/plain", Metadata: { user: "7" }, Tagging: "a=b" });
  const head = await send("HeadObject", { Key });
  assert.deepEqual([head.ContentType, head.Metadata], ["text/plain", { user: "7" }]);
  assert.equal(String(await read(Key, { Range: "bytes=1-3" })), "ell");
  await send("CopyObject", { Key: "copy", CopySource: encodeURIComponent(`${Bucket}/${Key}`) });
  assert.deepEqual((await send("GetObjectTagging", { Key: "copy" })).TagSet, [{ Key: "a", Value: "b" }]);
  await assert.rejects(read("missing"), { name: "NoSuchKey" });
  await assert.rejects(send("HeadObject", { Key: "missing" }), { name: "NotFound" });
}

async function streams() {
  const data = randomBytes(6 << 20);
  await send("PutObject", { Key: "stream", Body: Readable.from([data.subarray(0, 70000)]), ContentLength: 70000 });
  assert(data.subarray(0, 70000).equals(await read("stream")));
  const done = await new Upload({ client, params: { Bucket, Key: "large", Body: Readable.from([data]) } }).done();
  assert.match(done.ETag, /-2"$/);
  assert(data.equals(await read("large")));
}

async function presigned() {
  const upload = await presign("PutObject", { Key: "put.png", ContentType: "image/png", Metadata: { user: "7" } });
  const stored = await fetch(upload, { method: "PUT", body: "picture", headers: { "Content-Type": "image/png" } });
  assert.equal(stored.status, 200, await stored.text());
  const got = await fetch(await presign("GetObject", { Key: "put.png", ResponseContentDisposition: "attachment" }));
  const headers = ["content-type", "content-disposition", "x-amz-meta-user"].map((name) => got.headers.get(name));
  assert.deepEqual([await got.text(), ...headers], ["picture", "image/png", "attachment", "7"]);

  const part = { Key: "parts", UploadId: (await send("CreateMultipartUpload", { Key: "parts" })).UploadId };
  const sent = await fetch(await presign("UploadPart", { ...part, PartNumber: 1 }), { method: "PUT", body: "part" });
  const Parts = [{ PartNumber: 1, ETag: sent.headers.get("etag") }];
  await send("CompleteMultipartUpload", { ...part, MultipartUpload: { Parts } });
  assert.equal(String(await read("parts")), "part");
}

async function forms() {
  const Conditions = [["content-length-range", 0, 5]];
  const Fields = { "Content-Type": "text/plain", acl: "private" };
  const { url, fields } = await createPresignedPost(client, { Bucket, Key: "form/${filename}", Conditions, Fields });
  for (const [text, status] of [["small", 204], ["too large", 400]]) {
    const body = new FormData();
    Object.entries(fields).forEach(([name, value]) => body.append(name, value));
    body.append("file", new Blob([text]), "a.txt");
    assert.equal((await fetch(url, { method: "POST", body })).status, status);
  }
  assert.equal(String(await read("form/a.txt")), "small");
}

async function publicFiles() {
  await send("PutObject", { Key: "avatar", Body: "face", ACL: "public-read" });
  assert.deepEqual([await anonymous("avatar"), await anonymous("copy"), await anonymous("")], [200, 403, 403]);
  await send("PutObjectAcl", { Key: "avatar", ACL: "private" });
  assert.equal(await anonymous("avatar"), 403);
}

async function cleanUp() {
  const Objects = [];
  for await (const page of s3.paginateListObjectsV2({ client, pageSize: 3 }, { Bucket })) {
    Objects.push(...page.Contents.map(({ Key }) => ({ Key })));
  }
  assert.equal((await send("DeleteObjects", { Delete: { Objects } })).Deleted.length, 8);
  await send("DeleteBucket");
}

(async () => {
  await send("CreateBucket");
  for (const step of [objects, streams, presigned, forms, publicFiles, cleanUp]) await step();
  console.log("done");
})();
