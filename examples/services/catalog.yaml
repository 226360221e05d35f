# One ClusterIP for all pods of the catalog.
apiVersion: v1
kind: Service
metadata:
  name: catalog
  namespace: shop
spec:
  selector:
    app: catalog
  ports:
  - name: http
    port: 80
