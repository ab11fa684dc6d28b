import js from "@eslint/js";
import globals from "globals";

export default [
  js.configs.recommended,
  { files: ["crates/support/console_page/web/**"], languageOptions: { globals: globals.browser } },
  { ignores: ["crates/support/console_page/web/**"], languageOptions: { globals: globals.node } },
];
