package infer

import (
	"bytes"
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"queen/stages/record"
	"queen/stages/sinkapi"
)

// EnvelopeValue is the member of an envelope that has the value of a Kafka record as JSON
// (docs/reference/formats.md 11.1).
const EnvelopeValue = "value"

// IsEnvelope reports whether a payload holds a Kafka record.
func IsEnvelope(payload []byte) bool { return bytes.HasPrefix(payload, []byte(record.EnvelopePrefix)) }

// EnvelopeTime returns the column for the time that a Kafka producer has given a record.
func EnvelopeTime() sinkapi.Column {
	return sinkapi.Column{
		Name: "kafka_timestamp", Type: sinkapi.Timestamp, Unit: sinkapi.Milliseconds, Path: []string{"timestamp"},
	}
}

var (
	wordStart  = regexp.MustCompile(`([a-z0-9])([A-Z])`)
	separators = regexp.MustCompile(`[^a-z0-9]+`)
	idName     = regexp.MustCompile(`^(?i:id)$|(?i:_id)$|Id$|[a-z0-9]ID$`)
)

// Name returns a valid name that no column in taken has. The words ["order","totalEUR"] give
// order_total_eur, and ["ts"] gives payload_ts, because the lake has a column ts anyway. ["_id"] gives
// payload_id, which leaves the name id to the member id.
func Name(words []string, taken []sinkapi.Column) string {
	const maxBase = 52 // leaves room for the prefix and for a number
	base := strings.ToLower(wordStart.ReplaceAllString(strings.Join(words, "_"), "${1}_${2}"))
	hasSigil := strings.IndexAny(base, "_$@") == 0
	base = strings.Trim(separators.ReplaceAllString(base, "_"), "_")
	base = cmp.Or(base[:min(len(base), maxBase)], "member")
	probe := sinkapi.Column{Name: base, Type: sinkapi.String, Path: []string{base}}
	if probe.Check() != nil || hasSigil {
		base = "payload_" + base
	}
	name := base
	hasName := func(c sinkapi.Column) bool { return strings.EqualFold(c.Name, name) }
	for n := 2; slices.ContainsFunc(taken, hasName); n++ {
		name = fmt.Sprintf("%s_%d", base, n)
	}
	return name
}

func isID(name string) bool { return idName.MatchString(name) }

// LooksLikeData reports whether the name of a member is more likely data than part of a schema:
//
//   - a number, a date or an IP address: 17, 2026-01-12
//   - an e-mail address or a URL
//   - a word with a serial number: user_123, u12345
//   - a random id, in which letters and digits take turns: U02AB4C6D, a UUID
//
// The names sha256, address_2, p999 and iso8601 are not data. A payload may have a million names, so the
// function does not use a regular expression.
func LooksLikeData(name []byte) bool {
	const serialDigits, serialDigitsAfterSeparator, randomNumbers = 5, 3, 3
	isLetter := func(c byte) bool { return ('a' <= c|0x20 && c|0x20 <= 'z') || c >= 0x80 }
	numbers := 0 // runs of digits
	for i := 0; i < len(name); i++ {
		start := i
		for i < len(name) && '0' <= name[i] && name[i] <= '9' {
			i++
		}
		digits := i - start
		if digits == 0 {
			continue
		}
		numbers++
		isWholeName := digits == len(name)
		isSuffix := i == len(name) && start > 0 && !isLetter(name[start-1])
		if isWholeName || digits >= serialDigits || (isSuffix && digits >= serialDigitsAfterSeparator) {
			return true
		}
	}
	_, host, _ := bytes.Cut(name[min(1, len(name)):], []byte("@"))
	isAddress := bytes.Contains(host, []byte(".")) || bytes.Contains(name, []byte("://"))
	isNumeric := numbers > 0 && len(bytes.Trim(name, "0123456789:.TZ+-")) == 0 && !isLetter(name[0])
	return numbers >= randomNumbers || isAddress || isNumeric
}
