# The frontend gets an address from a pool. A client reaches the same pod through every node.
apiVersion: cilium.io/v2
kind: CiliumLoadBalancerIPPool
metadata:
  name: public
spec:
  blocks:
  - cidr: 203.0.113.16/28
---
apiVersion: v1
kind: Service
metadata:
  name: frontend
  namespace: shop
  annotations:
    service.cilium.io/lb-algorithm: maglev
spec:
  type: LoadBalancer
  selector:
    app: frontend
  sessionAffinity: ClientIP
  ports:
  - name: http
    port: 80
