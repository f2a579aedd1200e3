import js from "@eslint/js";
import { defineConfig } from "eslint/config";
import ts from "typescript-eslint";

export default defineConfig(js.configs.recommended, {
  files: ["**/*.ts"],
  extends: ts.configs.recommendedTypeChecked,
  languageOptions: { parserOptions: { projectService: true } },
  // Playwright reads the dependencies of a fixture from its first parameter.
  rules: { "no-empty-pattern": ["error", { allowObjectPatternsAsParameters: true }] },
});
