// Shows a table that is too wide for the page as a list of its rows, with a label on each cell.
for (const wrapper of document.querySelectorAll('.table-wrapper')) {
  const table = wrapper.querySelector('table');
  const headings = [...table.querySelectorAll('th')].map((heading) => heading.textContent);
  for (const cell of table.querySelectorAll('td')) {
    cell.dataset.label = headings[cell.cellIndex];
    cell.classList.toggle('prose', cell.textContent.length > 80);
  }

  const fit = () => {
    table.classList.remove('stacked');
    table.classList.toggle('stacked', wrapper.scrollWidth > wrapper.clientWidth);
  };
  fit();
  document.fonts.ready.then(fit);
  window.addEventListener('resize', fit);
}
