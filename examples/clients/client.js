// Connect to the cluster with the npm package etcd3 1.1.2, and write with a timeout and retries.
// The package repeats a failed request on the next member by itself, but without a pause.

const { readFileSync } = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");
const { Etcd3, isRecoverableError } = require("etcd3");

// Skip a member for five seconds after three consecutive failures. The package's own circuit breaker does that, too,
// but it can deadlock if the member returns and rejects the login token.
function createCircuitBreaker() {
  let failures = 0;
  let skipUntil = 0;
  let lastError;
  return {
    async execute(call) {
      if (failures >= 3 && Date.now() < skipUntil) throw lastError;
      try {
        const result = await call();
        failures = 0;
        return result;
      } catch (error) {
        failures = isRecoverableError(error) ? failures + 1 : 0;
        skipUntil = Date.now() + 5000;
        lastError = error;
        throw error;
      }
    },
  };
}

const client = new Etcd3({
  hosts: ["https://etcd-1.etcd.internal:2379", "https://etcd-2.etcd.internal:2379", "https://etcd-3.etcd.internal:2379"],
  credentials: {
    rootCertificate: readFileSync("/etc/etcd-client/ca.pem"),
    certChain: readFileSync("/etc/etcd-client/client.pem"),
    privateKey: readFileSync("/etc/etcd-client/client-key.pem"),
  },
  auth: process.env.ETCD_USER && { username: process.env.ETCD_USER, password: process.env.ETCD_PASSWORD },
  faultHandling: { host: createCircuitBreaker },
  // Watches and leases use streams, which must not time out.
  defaultCallOptions: ({ isStream }) => (isStream ? {} : { deadline: Date.now() + 2000 }),
});

async function put(key, value, tries = 4) {
  try {
    return await client.put(key).value(value);
  } catch (error) {
    if (tries === 1) throw error;
  }
  await sleep(1000);
  return put(key, value, tries - 1);
}
