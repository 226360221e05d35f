# Test cases for policies.yaml: pods of the cluster east, and of the remote clusters west and lab.
cluster: east
pods:
- {name: web, namespace: shop, labels: {app: web}}
- {name: db, namespace: shop, labels: {app: db}}
- {name: web, namespace: shop, labels: {app: web}, cluster: west}
- {name: web, namespace: shop, labels: {app: web}, cluster: lab}
cases:
- name: the shops of east and west use the database
  sources: [shop/web, west/shop/web]
  destinations: [shop/db]
  ports: [5432/TCP]
  expect: allowed
- name: other pods of west cannot reach the database
  sources: [pod of west]
  destinations: [shop/db]
  ports: [5432/TCP]
  expect: denied
- name: pods of lab cannot reach the shop
  sources: [lab/*/*, pod of lab]
  destinations: [shop/*]
  ports: [80/TCP, 5432/TCP]
  expect: denied
