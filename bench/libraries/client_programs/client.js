// Uses the npm package etcd3 with its default settings. __init__.py describes the arguments and the output.
const { readFileSync } = require("node:fs");
const { join } = require("node:path");
const { setTimeout: sleep } = require("node:timers/promises");
const { Etcd3 } = require("etcd3");

function printEvent(kind, detail = "") {
  console.log(`${Date.now()} ${kind} ${String(detail).replace(/\s+/g, " ")}`);
}

async function main(name, endpoints, folder) {
  const client = new Etcd3({
    hosts: endpoints.split(","),
    credentials: {
      rootCertificate: readFileSync(join(folder, "ca.pem")),
      certChain: readFileSync(join(folder, "client.pem")),
      privateKey: readFileSync(join(folder, "client-key.pem")),
    },
  });
  await client.lease(10).put(`/lease/${name}`).value("up");
  const watcher = await client.watch().key("/tick").create();
  watcher.on("put", (pair) => printEvent("watched", pair.value)).on("error", console.error);
  for (;;) {
    try {
      await client.put(`/write/${name}`).value("value").options({ deadline: Date.now() + 5000 });
      printEvent("written");
    } catch (error) {
      printEvent("failed", error);
    }
    await sleep(200);
  }
}

main(...process.argv.slice(2));
