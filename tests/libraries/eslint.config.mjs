import js from "@eslint/js";
import typescript from "typescript-eslint";

const globals = { AbortController: "readonly", Buffer: "readonly", console: "readonly", process: "readonly" };

export default [js.configs.recommended, ...typescript.configs.strict, { languageOptions: { globals } }];
