// Sends every form of NATS' service discovery, and prints the responses.
import { basename } from "node:path";
import { ServiceError, Svcm } from "@nats-io/services";
import { connect } from "@nats-io/transport-node";

const [servers, keys, replicas] = process.argv.slice(2);
const bus = await connect({
  servers,
  inboxPrefix: `_INBOX.${basename(keys)}`,
  tls: { handshakeFirst: true, caFile: `${keys}/ca.crt`, certFile: `${keys}/tls.crt`, keyFile: `${keys}/tls.key` },
});

async function ask(verb, maxMessages, ...target) {
  const client = new Svcm(bus).client({ strategy: "count", maxMessages, maxWait: 20_000 });
  return Array.fromAsync(await client[verb](...target));
}

const [{ name, id, endpoints }] = await ask("info", 1, "cilia-policy");
const refusal = await bus.request(endpoints.find((each) => each.name === "summary").subject, "7", { timeout: 20_000 });
const found = { errorCode: ServiceError.toServiceError(refusal)?.code };
for (const verb of ["ping", "info", "stats"]) {
  found[verb] = [await ask(verb, Number(replicas)), await ask(verb, 1, name), await ask(verb, 1, name, id)];
}
console.log(JSON.stringify(found));
await bus.close();
