// Cuts one pod off, as an admin: node quarantine.mjs NAMESPACE/NAME
// Policies select labels, which replicas share. The pod therefore gets a label of its own.
import { author, call, nats } from "./bus.mjs";

const text = `
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: quarantine}
spec:
  endpointSelector: {matchLabels: {quarantine: "true"}}
  ingressDeny: [{fromEntities: [all]}]
  egressDeny: [{toEntities: [all]}]`;
const [namespace, name] = (process.argv[2] ?? "").split("/");
if (!namespace || !name) throw new Error("usage: node quarantine.mjs NAMESPACE/NAME");

let page = { more: true, items: [] };
while (page.more && !page.items.length) {
  page = await call("request.identity.watch-pods", { namespace, name, cursor: page.cursor });
}
if (page.items.length !== 1) throw new Error(`${page.items.length} pods are called ${namespace}/${name}`);
const [pod] = page.items;

const { revision, changes } = await call(`request.policy.apply.${author}`, { text, namespace, author }, 60_000);
const waited = await call("request.policy.wait", { revision, keys: [changes[0].key], timeout_seconds: 30 }, 35_000);
if (!waited.complete) throw new Error(`the policy is not enforced yet on ${waited.stragglers}`);

const request = { endpoint: { id: pod.id }, labels: { quarantine: "true" } };
const { identity } = await call(`node.${pod.node}.endpoint-label`, request, 30_000);
if (identity === pod.identity && !pod.labels.includes("k8s:quarantine=true")) {
  throw new Error("the cluster's label filter ignores the label 'quarantine'");
}
console.log(`quarantined ${namespace}/${name}`);
await nats.close();
