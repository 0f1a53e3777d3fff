// Ranks headings and guides above the API's attributes, which Sphinx would list first for a word such as "delay".
var Scorer = {
  objNameMatch: 8,
  objPartialMatch: 3,
  objPrio: {0: 5, 1: 0, 2: -5},
  objPrioDefault: 0,
  title: 15,
  partialTitle: 7,
  term: 5,
  partialTerm: 2,
  score: ([page, title, , , score]) => score + (title.includes(" > ") ? 10 : 0) + (page.startsWith("guides/") ? 1 : 0),
};
