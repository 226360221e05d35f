import { defineConfig } from "vite";

export default defineConfig({
  base: "./",
  build: {
    outDir: "../services/hubble/web/static",
    emptyOutDir: true,
    assetsInlineLimit: 0, // the content security policy allows no data: URL
    license: { fileName: "licenses.md" },
  },
});
