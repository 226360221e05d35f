# A global Service: its backends are the catalogs of all clusters that have it.
apiVersion: v1
kind: Service
metadata:
  name: catalogs
  namespace: shop
  annotations: {service.cilium.io/global: "true"}
spec:
  selector: {app: catalog}
  ports: [{port: 80}]
