// Marks the tables with three or more columns, and gives each cell the title of its column. See site.css.
for (const table of document.querySelectorAll('main table:has(th:nth-child(3))')) {
  const titles = table.tHead.rows[0].cells;
  table.classList.add('stacked');
  for (const cell of table.querySelectorAll('td')) {
    cell.dataset.title = titles[cell.cellIndex].textContent;
  }
}

// The title of a part of the sidebar has no page, so a click on it folds or unfolds that part.
for (const title of document.querySelectorAll('#mdbook-sidebar span:has(+ .chapter-fold-toggle)')) {
  title.style.cursor = 'pointer';
  title.addEventListener('click', () => title.nextElementSibling.click());
}
