// The theme styles Mermaid's diagrams, but misses some parts, which stay black in the dark color scheme. A style sheet
// cannot reach them, because each diagram is in a closed shadow root. So the rules are added to the theme's own.
{
  const missingRules = `
    [id$="-arrowhead"] path, [id$="-crosshead"] path, [id$="-barbEnd"] path {
      fill: var(--md-mermaid-edge-color) !important;
      stroke: var(--md-mermaid-edge-color) !important;
    }
    .sectionTitle, .sectionTitle > tspan { fill: var(--md-mermaid-label-fg-color) !important; }
  `;
  const initialize = mermaid.initialize;
  mermaid.initialize = (config) => initialize({ ...config, themeCSS: (config.themeCSS ?? "") + missingRules });
}
