package docs

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// Anyone may search without a token, and each word takes one pass over the documentation.
const (
	maxQueryBytes = 200
	maxWords      = 12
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

var questionStart = regexp.MustCompile(`(?i)^(how (do i|can i|to)|what (is|are)) `)

// Search returns the best sections that have all words of the query, up to limit, and the number of
// all such sections. Case does not matter, and a word may be incomplete: dedup finds Deduplication.
func (index Index) Search(query string, limit int) (results []Result, total int, err error) {
	if len(query) > maxQueryBytes || len(strings.Fields(query)) > maxWords {
		return nil, 0, fmt.Errorf("the search is too long: use at most %d words and %d bytes", maxWords, maxQueryBytes)
	}

	query = questionStart.ReplaceAllString(query, "")
	var words []string
	for word := range strings.FieldsSeq(query) {
		if term(word) != "" {
			words = append(words, term(word))
		}
	}
	if len(words) == 0 {
		return nil, 0, nil
	}

	phrase := term(strings.Join(strings.Fields(query), " "))
	scores := make([]float64, len(index))
	var found []int
	for i := range index {
		scores[i] = index[i].score(phrase, words)
		if scores[i] > 0 {
			found = append(found, i)
		}
	}
	slices.SortStableFunc(found, func(a, b int) int { return cmp.Compare(scores[b], scores[a]) })

	for _, i := range found[:min(limit, len(found))] {
		results = append(results, index[i].excerpt(phrase, words))
	}
	return results, len(found), nil
}

// score is 0 if a word is missing. The whole phrase counts as much as its words.
func (e *entry) score(phrase string, words []string) (score float64) {
	for _, word := range words {
		weight := e.weight(word)
		if weight == 0 {
			return 0
		}
		score += weight / float64(len(words))
	}
	score += e.weight(phrase)
	if _, ok := e.rows[phrase]; ok {
		score += 1.5
	}

	// Guides come before the reference, and pages for maintainers come last.
	switch {
	case strings.HasPrefix(e.Path, "internals/"), e.Path == "DESIGN.md":
		return score * 0.5
	case strings.HasPrefix(e.Path, "reference/"):
		return score * 0.85
	}
	return score
}

// weight says how much the entry is about a term. The text gives less than 1, and a long text needs
// more mentions for the same weight. The title gives 1 to 2, by how much of it the term covers.
func (e *entry) weight(term string) float64 {
	mentions := float64(strings.Count(e.foldedText, term))
	weight := mentions / (mentions + 1 + float64(len(e.text))/2000)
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
