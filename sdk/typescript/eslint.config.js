import js from "@eslint/js";
import { defineConfig, globalIgnores } from "eslint/config";
import tseslint from "typescript-eslint";

export default defineConfig(
  globalIgnores(["src/generated"]),
  js.configs.recommended,
  tseslint.configs.recommendedTypeChecked,
  { languageOptions: { parserOptions: { projectService: true } } },
  {
    // These modules also run in browsers.
    ignores: ["src/index.ts", "src/node/**"],
    rules: {
      "no-restricted-imports": ["error", { patterns: ["node:*", "./node/*"] }],
      "no-restricted-globals": ["error", "Buffer", "process"],
    },
  },
);
