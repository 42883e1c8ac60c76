// Draws a page's Mermaid diagrams in the colours of the current theme. Other pages do not load Mermaid, which is large.
(() => {
  const blocks = [...document.querySelectorAll('code.language-mermaid')];
  if (blocks.length === 0) return;
  const sources = blocks.map((block) => block.textContent);
  const diagrams = blocks.map((block) => block.closest('pre'));
  const root = document.documentElement;
  // A diagram shrinks to fit the page, but scrolls once its text would become too small to read.
  const minimumScale = 0.6;
  let drawnTheme;

  async function draw() {
    const theme = root.matches('.ayu, .coal, .navy') ? 'dark' : 'neutral';
    if (theme === drawnTheme) return;
    drawnTheme = theme;
    mermaid.initialize({ startOnLoad: false, theme, sequence: { width: 100, actorMargin: 20, diagramMarginX: 10 } });
    for (const [index, diagram] of diagrams.entries()) {
      const { svg } = await mermaid.render(`diagram-${theme}-${index}`, sources[index]);
      diagram.className = 'diagram';
      diagram.innerHTML = svg;
      const drawing = diagram.firstElementChild;
      drawing.style.minWidth = `${drawing.viewBox.baseVal.width * minimumScale}px`;
    }
  }

  const script = document.createElement('script');
  script.src = `${path_to_root}mermaid.min.js`;
  script.onload = () => {
    mermaid.startOnLoad = false;
    // The diagrams move the headings below them, so return to the heading that the address names.
    let drawing = draw().then(() => document.querySelector(':target')?.scrollIntoView());
    const observer = new MutationObserver(() => {
      drawing = drawing.then(draw);
    });
    observer.observe(root, { attributeFilter: ['class'] });
  };
  document.head.append(script);
})();
