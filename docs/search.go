package docs

import (
	"cmp"
	"math"
	"regexp"
	"slices"
	"strings"
)

// Anyone may search without a token, and each word takes one pass over the documentation. So a
// search uses only the beginning of a longer query.
const (
	maxQueryBytes = 1000
	maxWords      = 24 // distinct, without stop words
)

// Index has the sections of all pages, prepared for Search.
type Index []entry

// entry is a heading with the text up to the next heading of any level.
type entry struct {
	Result
	text string // without markup, on one line

	foldedPage, foldedTitle, foldedText string
	// rows has the offset in text of each table row, by its folded first cell. Such a row defines a
	// setting, an option or a term.
	rows map[string]int
}

// Result is a section that matches a query.
type Result struct {
	Path   string // as in Paths
	Anchor string // empty for the introduction of a page
	Title  string // of the page and the section, as in "Operate: Set a retention"

	Before, Match, After string // together, an excerpt in plain text

	Partial bool // the section lacks a word of the query
}

// markup matches a link, whose text is the group, a code fence, the rule of a table, and emphasis.
var markup = regexp.MustCompile(`!?\[([^\]]*)\]\([^)]*\)|` + "```\\w*|`" + `|\|[-:|]{4,}|\*\*`)

// NewIndex reads all pages.
func NewIndex() (index Index) {
	for _, path := range Paths() {
		sections := Sections(path)
		for i, s := range sections {
			e := entry{
				Result:      Result{Path: path, Title: sections[0].Title},
				foldedPage:  fold(sections[0].Title),
				foldedTitle: fold(s.Title),
				rows:        map[string]int{},
			}
			if i > 0 {
				e.Anchor = s.Anchor
				e.Title += ": " + markup.ReplaceAllString(s.Title, "$1")
			}

			_, body, _ := strings.Cut(s.Text, "\n")
			if i+1 < len(sections) {
				body, _, _ = strings.Cut(body, sections[i+1].Text)
			}
			e.setText(body)
			index = append(index, e)
		}
	}
	return index
}

func (e *entry) setText(markdown string) {
	var text strings.Builder
	for line := range strings.Lines(markup.ReplaceAllString(markdown, "$1")) {
		line = strings.ReplaceAll(line, "`", "") // from the texts of links
		if row, ok := strings.CutPrefix(line, "| "); ok {
			cell, _, _ := strings.Cut(row, " |")
			e.rows[term(cell)] = text.Len()
			line = strings.ReplaceAll(strings.ReplaceAll(strings.TrimLeft(row, "| "), "  |", ""), " |", " ·")
		}
		for word := range strings.FieldsSeq(line) {
			text.WriteString(word + " ")
		}
	}

	e.text = text.String()
	e.foldedText = fold(e.text)
}

// fold puts a space before s, lowers its letters, and turns all other bytes but digits into spaces.
// So " ack" is found at the offset that "Acks" has in s, and is not found in "backup".
func fold(s string) string {
	b := []byte(" " + s)
	for i, c := range b {
		switch {
		case 'A' <= c && c <= 'Z':
			b[i] = c - 'A' + 'a'
		case (c < 'a' || c > 'z') && (c < '0' || c > '9'):
			b[i] = ' '
		}
	}
	return string(b)
}

// term returns what to look for in folded text to find s or its singular. It is empty if s has no
// letter or digit.
func term(s string) string {
	s = strings.TrimSpace(fold(s))
	switch {
	case s == "":
		return ""
	case len(s) > 3: // not TLS or AWS
		s = strings.TrimSpace(strings.TrimSuffix(s, "s"))
	}
	return " " + s
}

// stopWords say nothing about the subject of a question. Negations and "down" do, in messages such as
// "not loaded" and "node down".
var stopWords = strings.Fields(`a about after all am an and any are as at be been before but by can could did do does
	for from get had has have how i if in into is it its me more my of on or our out should so some than that the
	their them then there these they this to too up us use very want was we were what when where which who why will
	with would you your`)

// parseQuery returns the terms of a query's words, and of the query as a whole. It leaves out the stop
// words, except inside the phrase, or if the query has no other word.
func parseQuery(query string) (words []string, phrase string) {
	query = query[:min(len(query), maxQueryBytes)]
	fields := slices.DeleteFunc(strings.Fields(query), func(word string) bool { return term(word) == "" })
	isSubject := func(word string) bool { return !slices.Contains(stopWords, strings.TrimSpace(fold(word))) }
	first := slices.IndexFunc(fields, isSubject)
	for _, word := range fields {
		if (first < 0 || isSubject(word)) && !slices.Contains(words, term(word)) {
			words = append(words, term(word))
		}
	}
	return words[:min(len(words), maxWords)], term(strings.Join(fields[max(first, 0):], " "))
}

// match is how well an entry answers a query.
type match struct {
	entry *entry
	words int // how many of the query's words the entry has
	score float64
}

// Search returns the best sections that have a word of the query, up to limit, and the number of all
// such sections. Those that have all words come first. Case does not matter, and a word may be
// incomplete: dedup finds Deduplication.
func (index Index) Search(query string, limit int) (results []Result, total int) {
	words, phrase := parseQuery(query)
	matches := index.match(words, phrase)
	missing := func(m match) int { return min(len(words)-m.words, 1) }
	slices.SortStableFunc(matches, func(a, b match) int {
		return cmp.Or(cmp.Compare(missing(a), missing(b)), cmp.Compare(b.score, a.score))
	})

	for _, m := range matches[:min(limit, len(matches))] {
		r := m.entry.excerpt(phrase, words)
		r.Partial = m.words < len(words)
		results = append(results, r)
	}
	return results, len(matches)
}

// match scores the entries that have any of the words, with BM25: a word counts by its weight in the
// entry, times its rarity among all entries. The whole phrase counts as much as its words.
func (index Index) match(words []string, phrase string) (matches []match) {
	var averageLength float64
	for i := range index {
		matches = append(matches, match{entry: &index[i]})
		averageLength += float64(len(index[i].text)) / float64(len(index))
	}

	var phraseRarity float64
	weights := make([]float64, len(index))
	for _, word := range words {
		var found float64
		for i := range index {
			weights[i] = index[i].weight(word, averageLength)
			if weights[i] > 0 {
				found++
				matches[i].words++
			}
		}

		rarity := math.Log(1 + (float64(len(index))-found+0.5)/(found+0.5))
		phraseRarity += rarity
		for i, weight := range weights {
			matches[i].score += rarity * weight
		}
	}

	matches = slices.DeleteFunc(matches, func(m match) bool { return m.words == 0 })
	for i, m := range matches {
		weight := m.entry.weight(phrase, averageLength)
		if _, ok := m.entry.rows[phrase]; ok {
			weight += 1.5
		}
		matches[i].score = (m.score + phraseRarity*weight) * m.entry.priority()
	}
	return matches
}

// priority puts guides before the reference, and pages for maintainers last.
func (e *entry) priority() float64 {
	switch {
	case strings.HasPrefix(e.Path, "internals/"), e.Path == "DESIGN.md":
		return 0.5
	case strings.HasPrefix(e.Path, "reference/"):
		return 0.85
	}
	return 1
}

// weight says how much the entry is about a term. The text gives less than 1, and a long text needs
// more mentions for the same weight. The title gives 1 to 2, by how much of it the term covers.
func (e *entry) weight(term string, averageLength float64) float64 {
	const k1, b = 1.2, 0.75 // the usual parameters of BM25
	mentions := float64(strings.Count(e.foldedText, term))
	weight := mentions / (mentions + k1*(1-b+b*float64(len(e.text))/averageLength))
	if strings.Contains(e.foldedTitle, term) {
		weight += 1 + float64(len(term))/float64(len(e.foldedTitle))
	}
	if strings.Contains(e.foldedPage, term) {
		weight += 0.25
	}
	return weight
}

// excerpt returns the result with the text around the row that defines the phrase, or else around
// the first mention of the phrase or of a word.
func (e *entry) excerpt(phrase string, words []string) Result {
	const before, length = 60, 180 // in bytes, before rounding to whole words
	row := e.rows[phrase]
	var from, to int
	for _, term := range append([]string{phrase}, words...) {
		at := strings.Index(e.foldedText[row:], term)
		if at >= 0 {
			from = row + at
			rest, _, _ := strings.Cut(e.foldedText[from+len(term):], " ")
			to = from + len(term) - 1 + len(rest)
			break
		}
	}

	start := strings.LastIndexByte(e.text[:max(row, from-before)], ' ') + 1
	end := max(to, strings.LastIndexByte(e.text[:min(start+length, len(e.text))], ' '))
	r := e.Result
	r.Before = e.text[start:from]
	r.Match = e.text[from:to]
	r.After = strings.TrimSuffix(e.text[to:end], " ·")
	if start > row {
		r.Before = "… " + r.Before
	}
	if end < len(e.text)-1 {
		r.After += " …"
	}
	return r
}
