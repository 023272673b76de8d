// A source may import a library that has no types, or that is not installed.
declare module "*";
