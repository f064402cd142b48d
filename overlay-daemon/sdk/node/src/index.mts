// The entry for `import`. It shares the CommonJS build with `require`, so that a process has each class only once.
// Bundlers take dist/module instead, for both `import` and `require`, because an ES bundle can't require Node.js's modules.

export * from "./index.js";
