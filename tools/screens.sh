# Lines that tools/screens.py types into a terminal. "## NAME" begins a page of docs/screens; a line
# that is indented is setup, and is shown only if it fails.

## help
cilia --help
cilia policy --help
cilia policy apply --help
cilia monitor --help
cilia version --client | head -1

## endpoints
cilia cluster up --name screens --nodes 3
  for pod in frontend catalog db; do ip netns add cilia-screens.$pod; done
cilia endpoint create --node node1 shop/frontend-1 -l app=frontend --netns /run/netns/cilia-screens.frontend
  cilia endpoint create --node node2 shop/catalog -l app=catalog --netns /run/netns/cilia-screens.catalog
  cilia endpoint create --node node3 shop/db -l app=db --netns /run/netns/cilia-screens.db
cilia label ep catalog -n shop tier=backend
  cilia policy apply -f examples/shop/frontend.yaml --wait
cilia get endpoints
cilia identity list -n shop -l 'app in (db,frontend)'
cilia get nodes
cilia ip list -n shop
cilia ip get 172.31.0.11 10.244.255.7 192.0.2.7
cilia ipam show
cilia ipam check

## policies
cilia policy validate -f examples/shop -f examples/live
cilia policy apply -f examples/shop/default-deny.yaml --dry-run=server
cilia policy apply -f examples/shop --wait -m 'close the shop'
  sed 's/name: frontend/name: typo/; s/app: frontend/app: fronted/' examples/shop/frontend.yaml >typo.yaml
cilia policy apply -f typo.yaml
cilia policy apply -f examples/live --shadow
cilia policy audit on shop/db --wait
cilia policy list
cilia policy undo --wait
cilia policy history
cilia policy get shop/default-deny
cilia policy get --endpoint shop/db
cilia policy selectors shop/frontend
cilia policy explain shop/catalog shop/db 5432/TCP
cilia policy blame shop/frontend shop/catalog 80/TCP
cilia policy mode

## flows
  db=$(cilia get ep shop/db -o jsonpath={.ipv4}); ip netns exec cilia-screens.catalog bash -c "! : </dev/tcp/$db/80 && ! ping -c 1 -W 1 $db"
  until [ $(cilia flows -o compact | grep -c ' -> ') -ge 3 ]; do sleep 1; done
cilia monitor --last 9 --pod shop/db
cilia monitor --last 9 --verdict DROPPED -o table
cilia flows -n shop
cilia policy diff --delete shop/backend
cilia policy unused
cilia policy shadow
cilia policy generate --from-flows --workload shop/db
cilia connectivity test --node node1

## services
cilia service apply -f examples/services/catalog.yaml --dry-run=server
cilia service apply -f examples/services --wait -m 'open the shop'
cilia get svc
cilia service get shop/frontend
cilia service pools
cilia service trace --from shop/frontend-1 --to shop/catalog:http
cilia service trace --from 198.51.100.7 --node node2 --to shop/frontend:80
cilia service mark shop/catalog catalog --state maintenance --wait
cilia service trace --from node/node3 --to shop/catalog
cilia map get --node node1 frontends
cilia service get shop/catalgo
  sed 's/lb-algorithm/lb-algoritm/; s/203.0.113/224.0.0/' examples/services/frontend.yaml >slips.yaml
cilia service apply -f slips.yaml
cilia service delete -f examples/services --wait
cilia service history

## node
cilia map list --node node3
cilia map get --node node3 endpoints
cilia map get --node node3 policy
cilia config view --service operator
cilia config diff
cilia pki status
cilia node drain node3

## mesh
cilia cluster up --name screens-west --nodes 1 --mesh screens
cilia mesh connect screens-west --drain-after 30s --wait
cilia mesh status
cilia mesh check
  sed 's/local, west/screens, screens-west/' examples/mesh/catalog.yaml >catalog.yaml
cilia policy apply -f catalog.yaml --wait --clusters all
  cilia policy delete -f catalog.yaml --wait --clusters all
cilia mesh disconnect screens-west --now
  cilia cluster down --name screens-west

## mistakes
cilia polcy list
cilia policy list --namspace shop
cilia endpoint get shop/catalgo
cilia monitor --node nod1
cilia policy wait 1
cilia policy shadow shop/db
  mkdir wrong; sed 's/matchLabels/matchLables/; s/"80"  /"99999"/' examples/shop/frontend.yaml >wrong/web.yaml
  echo 'kind: Deployment' >wrong/app.yaml
cilia policy apply -f wrong

## status
  cilia status --wait
cilia status
  cilia policy mode never --wait
cilia status --brief
cilia cluster status --name screens
  for process in service/recorder-1 agent/node2; do kill -9 $(cilia cluster status --name screens | awk -v name=$process '$2 == name {print $3}'); done
cilia status
cilia cluster restart recorder node2
cilia cluster down --name screens
