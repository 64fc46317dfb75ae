// The page `/docs`: Swagger UI with the OpenAPI document of this node.

const theme = localStorage.getItem("coterie-theme");
const isDark = theme ? theme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
document.documentElement.classList.toggle("dark-mode", isDark);

/**
 * Show descriptions as text with code. The original component assigns HTML, which our policy forbids.
 * @param {{React: {createElement: Function}}} system
 */
function plainMarkdown({ React: { createElement } }) {
  const Markdown = ({ source = "" }) => {
    // Swagger UI writes some labels with these tags.
    const texts = source.replace(/<\/?i>/g, "").split("`");
    const parts = texts.map((text, at) => (at % 2 ? createElement("code", null, text) : text));
    return createElement("div", { className: "renderedMarkdown" }, createElement("p", null, ...parts));
  };
  return { wrapComponents: { Markdown: () => Markdown } };
}

/**
 * Resolve references as in OpenAPI 3.0, which is enough for ours. The resolver for 3.1 converts the whole
 * document whenever an operation is opened, which takes seconds.
 * @param {{fn: {resolveSubtree: Function}}} system
 */
const fastReferences = ({ fn: { resolveSubtree } }) => ({
  fn: {
    resolveSubtree: (/** @type {object} */ spec, /** @type {unknown[]} */ ...rest) =>
      resolveSubtree({ ...spec, openapi: "3.0.0" }, ...rest),
  },
});

const spec = await (await fetch("openapi.json")).json();
Reflect.get(
  window,
  "SwaggerUIBundle",
)({
  domNode: document.querySelector("main"),
  // A proxy may serve the node below a path.
  spec: { ...spec, servers: [{ url: new URL(".", location.href).href }] },
  plugins: [plainMarkdown, fastReferences],
  // Otherwise, a link could load another document, which would send the user's token elsewhere.
  queryConfigEnabled: false,
  validatorUrl: null,
  deepLinking: true,
  docExpansion: "none",
  defaultModelsExpandDepth: -1,
});
