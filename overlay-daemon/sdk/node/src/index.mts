// The entry for `import`. It shares the CommonJS build with `require`, so that a process has each class only once.

export * from "./index.js";
