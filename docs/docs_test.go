package docs

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"unicode/utf8"
)

func TestLinkLeadsToTheNode(t *testing.T) {
	got := Link("Replace it (docs/operate.md#replace-a-lost-disk), or see docs/reference/api.md.", "https://h:1/q")
	want := "Replace it (https://h:1/q/console/operate.html#replace-a-lost-disk), " +
		"or see https://h:1/q/console/reference-api.html."
	if got != want {
		t.Error(got)
	}
}

// The sections of one level, put together, must be the end of the page, without a gap or an overlap.
func TestSectionsCoverTheirPage(t *testing.T) {
	for _, path := range Paths() {
		page, _ := Pages.ReadFile(path)
		sections := Sections(path)
		var joined strings.Builder
		for _, s := range sections {
			if strings.HasPrefix(s.Text, "## ") {
				joined.WriteString(s.Text)
			}
		}
		_, want, _ := strings.Cut(string(page), "\n## ")
		if sections[0].Text != string(page) || strings.TrimPrefix(joined.String(), "## ") != want {
			t.Errorf("the sections of %s do not add up", path)
		}
	}
}

func TestSearchRanksTheAnswerHigh(t *testing.T) {
	index := NewIndex()
	for query, want := range map[string]string{
		"retention":       "operate.md#set-a-retention",
		"dedup":           "consumers.md#deduplicate-retries",
		`"Dead  letter"`:  "consumers.md#dead-letters",
		"backups restore": "recovery.md#restore-a-backup",
		"ack":             "consumers.md#acks",
		"QUEEN_S3_FORMAT": "reference/settings.md#",
		"How do I ack?":   "consumers.md#acks",
		"kcat":            "kafka.md#",

		"disaster recovery": "recovery.md#",
		"tiered storage":    "history.md#",
		"ordering":          "consumers.md#ordering",
		"sizing":            "tuning.md#sizing-and-cost",
		"schema evolution":  "columns.md#schema-evolution",
		"GDPR":              "erase.md#",
		"message size":      "reference/limits.md#",

		"how to store prices exactly":                  "columns.md#money-and-dates",
		"stop sending data to S3 temporarily":          "deploy.md#pause-a-queue",
		"my messages are not showing up in the bucket": "troubleshoot.md#",

		"AccessDenied":            "reference/status.md#missing-permission",
		"SignatureDoesNotMatch":   "reference/status.md#wrong-credentials",
		"NoSuchBucket":            "reference/status.md#missing-bucket",
		"403 forbidden s3":        "reference/status.md#missing-permission",
		"minio setup":             "deploy.md#connect-a-bucket",
		"increase throughput":     "tuning.md#what-limits-a-backfill",
		"how do I add partitions": "kafka.md#add-partitions",
		"small files problem":     "tuning.md#choose-the-window-size",
		"duplicates in the lake":  "troubleshoot.md#duplicates-in-the-lake",
		"scale out more nodes":    "operate.md#add-a-node",
		"why is my retention zzz": "operate.md#set-a-retention",

		"delete old records":               "operate.md#delete-old-records",
		"how long are messages kept":       "operate.md#set-a-retention",
		"TTL":                              "operate.md#set-a-retention",
		"pause a queue":                    "deploy.md#pause-a-queue",
		"empty a queue":                    "operate.md#delete-a-queue",
		"nothing shows up in my bucket":    "operate.md#how-late-is-the-lake",
		"I receive the same message twice": "consumers.md#groups-and-leases",
		"poison message":                   "consumers.md#give-up",
		"how much will S3 cost":            "tuning.md#what-does-it-cost",
		"messages per second":              "tuning.md#cores",
		"right to be forgotten":            "erase.md#erase-a-person",
		"undo a wrong import":              "erase.md#undo",
		"is data encrypted at rest":        "security.md#encryption-at-rest",
		"high availability":                "deploy.md#three-nodes",
		"migrate from RabbitMQ":            "consumers.md#",
		"SQS visibility timeout":           "consumers.md#groups-and-leases",
		"Cloudflare R2":                    "deploy.md#does-it-work-on-aws-s3",

		"what happens to my messages if S3 is down for a few hours and producers keep sending": "operate.md#if-the",
	} {
		results, _ := index.Search(query, 3)
		if !slices.ContainsFunc(results, func(r Result) bool { return strings.HasPrefix(r.Path+"#"+r.Anchor, want) }) {
			t.Errorf("%s: want %s in %v", query, want, results)
		}
	}

	for _, query := range []string{"", "* \xff", "how do I zzz"} {
		if _, total := index.Search(query, 3); total > 0 {
			t.Errorf("%q finds %d sections", query, total)
		}
	}
}

func TestLongQueryIsSearchedByItsBeginning(t *testing.T) {
	var unknownWords strings.Builder
	for i := range maxWords {
		fmt.Fprintf(&unknownWords, "zzz%d ", i)
	}

	index := NewIndex()
	_, all := index.Search("retention", 1)
	for name, c := range map[string]struct {
		query string
		want  int
	}{
		"first of many words":      {"retention " + unknownWords.String(), all},
		"first of many bytes":      {"retention " + strings.Repeat("é", 1<<20), all},
		"after repeated words":     {strings.Repeat("is the zzz ", 2*maxWords) + "retention", all},
		"after the limit of words": {unknownWords.String() + "retention", 0},
		"after the limit of bytes": {strings.Repeat("z", maxQueryBytes) + " retention", 0},
	} {
		if _, total := index.Search(c.query, 1); total != c.want {
			t.Errorf("%s: found %d sections, want %d", name, total, c.want)
		}
	}
}

func TestSectionsWithAllWordsComeFirst(t *testing.T) {
	results, _ := NewIndex().Search("retention of my Iceberg table", 1000)
	firstPartial := slices.IndexFunc(results, func(r Result) bool { return r.Partial })
	if firstPartial < 1 || slices.ContainsFunc(results[firstPartial:], func(r Result) bool { return !r.Partial }) {
		t.Errorf("sections with only some words are missing, or not last: the first is result %d", firstPartial)
	}
}

func TestEverySectionHasItsOwnAddressAndValidExcerpts(t *testing.T) {
	seen := map[string]bool{}
	for _, e := range NewIndex() {
		address := e.Path + "#" + e.Anchor
		if seen[address] {
			t.Errorf("two sections are %s", address)
		}
		seen[address] = true

		for _, phrase := range slices.AppendSeq([]string{" zzz", " w"}, maps.Keys(e.rows)) {
			if phrase == "" {
				continue
			}
			r := e.excerpt(phrase, nil)
			plain := utf8.ValidString(r.Before+r.After) && !strings.Contains(r.After, "`")
			if !plain || (r.Match != "" && !strings.HasPrefix(fold(r.Match), phrase)) {
				t.Errorf("%q: %#v", phrase, r)
			}
		}
	}
}
