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

const pods = new Map();
for (let page = { more: true }; page.more; ) {
  page = await call("request.identity.watch-pods", { namespace, name, cursor: page.cursor });
  if (page.reset) pods.clear();
  for (const key of page.deleted) pods.delete(key);
  for (const pod of page.items) pods.set(pod.key, pod);
}
const count = new Set([...pods.values()].map((pod) => pod.node)).size;
if (count !== 1) throw new Error(`${count} pods are called ${namespace}/${name}`);
const [pod] = pods.values(); // one for each Docker network; they share their labels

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
