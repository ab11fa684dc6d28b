import js from "@eslint/js";
import globals from "globals";

export default [
  js.configs.recommended,
  { files: ["crates/member/server/web/**"], languageOptions: { globals: globals.browser } },
  { ignores: ["crates/member/server/web/**"], languageOptions: { globals: globals.node } },
];
