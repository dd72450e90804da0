// Runs the steps that workloads.py describes with the AWS SDK for JavaScript.
const { createHash } = require("node:crypto");
const { createReadStream, readFileSync } = require("node:fs");
const { GetObjectCommand, PutObjectCommand, S3, paginateListObjectsV2 } = require("@aws-sdk/client-s3");
const { Upload } = require("@aws-sdk/lib-storage");
const { getSignedUrl } = require("@aws-sdk/s3-request-presigner");

const [Bucket, prefix, oddName] = process.argv.slice(2);
const client = new S3();
const Body = readFileSync("small");
const at = (name) => ({ Bucket, Key: prefix + name });
const hash = (bytes) => createHash("sha256").update(bytes).digest("hex");
const get = async (name, Range) => hash(await (await client.getObject({ ...at(name), Range })).Body.transformToByteArray());

const steps = {
  multipart: () => new Upload({ client, params: { ...at("large"), Body: createReadStream("large") } }).done(),
  put: () => client.putObject({ ...at(oddName), Body, Metadata: { color: "dark blue" } }),
  "put-empty": () => client.putObject({ ...at("changing"), Body: "" }),
  "put-checksum": () => client.putObject({ ...at("checksum"), Body: createReadStream("small"), ChecksumAlgorithm: "SHA256" }),
  copy: () => client.copyObject({ ...at("copy"), CopySource: `${Bucket}/${prefix}checksum` }),
  "get-empty": () => get("changing"),
  "put-if-absent": () => client.putObject({ ...at("changing"), Body: "x", IfNoneMatch: "*" }),
  "put-if-match": async () => client.putObject({ ...at("changing"), Body, IfMatch: (await client.headObject(at("changing"))).ETag }),
  "get-changed": () => get("changing"),
  "get-large": () => get("large"),
  "get-range": () => get("large", "bytes=100-199"),
  list: async () => {
    const names = [];
    for await (const page of paginateListObjectsV2({ client, pageSize: 2 }, { Bucket, Prefix: prefix })) {
      names.push(...page.Contents.map((object) => object.Key.slice(prefix.length)));
    }
    return names.join();
  },
  "presigned-get": async () => {
    const response = await fetch(await getSignedUrl(client, new GetObjectCommand(at(oddName))));
    return hash(Buffer.from(await response.arrayBuffer()));
  },
  "presigned-put": async () => {
    const url = await getSignedUrl(client, new PutObjectCommand({ ...at("presigned"), Body, Metadata: { color: "red" } }));
    return String((await fetch(url, { method: "PUT", body: Body })).status);
  },
  delete: () => client.deleteObjects({ Bucket, Delete: { Objects: [{ Key: `${prefix}changing` }] } }),
  "get-deleted": () => get("changing"),
};

(async () => {
  for (const [name, step] of Object.entries(steps)) {
    const result = await step().catch((error) => error.Code ?? String(error));
    console.log(name, typeof result === "string" ? result : "ok");
  }
})();
