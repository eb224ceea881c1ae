package infer

import (
	"bytes"
	"math"
	"slices"
	"strconv"

	"queen/encode/extract"
	"queen/encode/shape"
	"queen/stages/typed"
)

// kind is a class of JSON values, all of which the same columns accept.
type kind int

const (
	boolean       kind = iota
	integer            // up to 2^53
	largeInteger       // up to 64 signed bits
	oversized          // any other integer
	wholeFraction      // such as 7.0 or 1e3, below 2^53
	fraction           // any other number

	// quoted is added to one of the kinds above for a string with such a value, as in "32.5".
	quoted
)

const (
	text      = 2*quoted + iota // only a string column accepts it
	timeText                    // a string with a date, a time and an offset
	commaTime                   // a timeText with a comma before the fraction, which older timestamptz columns reject
	scalars                     // the number of kinds
)

// fits reports whether a column accepts the values of this kind. It tries an example, so that the rules
// exist only in package extract. A decimal or a date column accepts no kind as a whole (declared.go).
func (k kind) fits(c *typed.LakeColumn) bool {
	examples := [scalars]string{
		boolean: "true", integer: "7", largeInteger: "9007199254740993", oversized: "18446744073709551615",
		wholeFraction: "7.0", fraction: "0.5", text: `"a"`, timeText: `"2026-01-12T10:00:00Z"`,
		commaTime: `"2026-01-12T10:00:00,5Z"`,
	}
	example := examples[k]
	if example == "" {
		example = `"` + examples[k-quoted] + `"`
	}

	converter := extract.NewConverter(*c)
	return !c.Type.IsDecimalOrDate() && converter.Accepts([]byte(example))
}

// counts has the number of values of each kind.
type counts [scalars]int32

// of returns how many values have one of the kinds, with or without quotes.
func (c *counts) of(kinds ...kind) (n int32) {
	for _, k := range kinds {
		n += c[k] + c[quoted+k]
	}
	return n
}

func (c *counts) numbers() int32 {
	return c.of(integer, largeInteger, oversized, wholeFraction, fraction)
}

func sum(counts []int32) (n int32) {
	for _, count := range counts {
		n += count
	}
	return n
}

// kindOf classifies a boolean, a number or a string of f. seen has the earlier values.
func (f *field) kindOf(v *shape.Value[*field], seen *counts) kind {
	switch {
	case v.Form == shape.ShortNumber && v.Decimals == 0:
		return integer
	case v.Form == shape.ShortNumber && v.Digits%10 != 0:
		return fraction
	}

	value := v.Text
	literal := extract.Literal(value)
	k := boolean
	switch {
	case len(value) == len(`""`) && literal == nil:
		f.blanks++
		return text
	case literal == nil:
		switch {
		case seen[text] > 0: // the field needs a string column, which also holds its times
		case extract.IsTime(value, typed.Lenient):
			return timeText
		case extract.IsTime(value, typed.CommaFraction):
			return commaTime
		}
		return text
	case literal[0] != 't' && literal[0] != 'f':
		k = kindOfNumber(literal)
		f.isInexact = f.isInexact || (k != text && isRoundedByDouble(literal, k))
	}

	if value[0] == '"' && k != text {
		return quoted + k
	}
	return k
}

// exactDigits is how many digits a double always keeps.
const exactDigits = 15

func kindOfNumber(number []byte) kind {
	const maxExact = 1 << 53
	isInteger := !bytes.ContainsAny(number, ".eE")
	if isInteger {
		n, err := strconv.ParseInt(string(number), 10, 64)
		if err == nil && -maxExact <= n && n <= maxExact {
			return integer
		} else if err == nil {
			return largeInteger
		}
	}

	switch f, err := strconv.ParseFloat(string(number), 64); {
	case err != nil: // such as 1e400
		return text
	case isInteger:
		return oversized
	case f == math.Trunc(f) && math.Abs(f) < maxExact:
		return wholeFraction
	}
	return fraction
}

// isRoundedByDouble reports whether a double changes an integer, or drops digits of a decimal. Programs
// print doubles with up to 17 digits, so only a longer decimal counts.
func isRoundedByDouble(number []byte, k kind) bool {
	const printedDigits = 17
	if len(number) <= exactDigits || k == integer {
		return false
	}
	if k == largeInteger || k == oversized {
		f, _ := strconv.ParseFloat(string(number), 64)
		return strconv.FormatFloat(f, 'f', 0, 64) != string(number)
	}

	exponent := bytes.IndexAny(number, "eE")
	if exponent >= 0 {
		number = number[:exponent]
	}
	digits := bytes.Trim(number, "-0.")
	return len(digits)-bytes.Count(digits, []byte(".")) > printedDigits
}

func (f *field) isID() bool { return idName.MatchString(f.name) }

func (f *field) isNew() bool { return len(f.allColumns()) == 0 }

// hasOnly reports whether f has no column of another type.
func (f *field) hasOnly(types ...typed.ColumnType) bool {
	isOther := func(c *typed.LakeColumn) bool { return !slices.Contains(types, c.Type) }
	return !slices.ContainsFunc(f.allColumns(), isOther)
}

// isMajority reports whether n is more than half of the values of f. An empty string says nothing about
// the type, so it does not count.
func (f *field) isMajority(n int32) bool { return 2*n > f.values()-f.blanks }

// isNumeric reports whether f has enough numbers for a numeric column. As text, 9 would be above 100.
func (f *field) isNumeric(all *counts) bool {
	const minNumbers = 10
	return sum(all[integer:quoted]) >= max(minNumbers, (f.values()-f.blanks)/rareShare) && !f.isID()
}

// fits reports whether each value of f is accepted by one of the given columns.
func (f *field) fits(columns []*typed.LakeColumn) bool {
	hasDeclared := slices.ContainsFunc(columns, isTriedOnEachValue)
	for from := range f.counts {
		for k, n := range f.counts[from] {
			if hasDeclared && f.declared != nil {
				n -= f.declared.accepted[from][k]
			}
			holds := func(c *typed.LakeColumn) bool { return slices.Contains(columns, c) && kind(k).fits(c) }
			if n > 0 && !slices.ContainsFunc(f.columns[from], holds) {
				return false
			}
		}
	}
	return true
}

// holdsContainers reports whether each array and object of f is accepted by one of the given columns.
func (f *field) holdsContainers(columns []*typed.LakeColumn) bool {
	holds := func(c *typed.LakeColumn) bool { return c.HoldsJSON() && slices.Contains(columns, c) }
	for from, n := range f.containers {
		if n > 0 && !slices.ContainsFunc(f.columns[from], holds) {
			return false
		}
	}
	return true
}

// needsJSON reports whether the arrays and objects of f need a column. An object does not if its fields have
// columns, and neither do [] and {}. But once f has a column for scalars, a query by its name expects all values.
func (f *field) needsJSON() bool {
	return f.isOpaque || f.hasKeys || f.hasUnusable || f.values() > 0 || !f.isNew()
}

// isSplitByOrigin reports whether f has columns for each protocol but none for both, as in older lakes.
func (f *field) isSplitByOrigin() bool {
	plain, kafka := len(f.columns[inPayload]), len(f.columns[inEnvelope])
	return plain > 0 && kafka > 0 && len(f.allColumns()) == plain+kafka
}

// missingTypes returns the types of the further columns that f needs, so that each value fits a column.
// maxRules limits the rules of new columns.
func (f *field) missingTypes(maxRules typed.Rules) []typed.ColumnType {
	var all counts
	for k := range all {
		all[k] = f.counts[inPayload][k] + f.counts[inEnvelope][k]
	}
	switch {
	case f.values() == 0:
		return nil
	case f.fits(f.allColumns()) && !f.isSplitByOrigin():
		return f.betterTypes(&all)
	}

	column := typed.NewLakeColumn(0, typed.Column{Type: f.usualType(&all, maxRules)}, 0)
	holdsAll := true
	for k, n := range all {
		holdsAll = holdsAll && (n == 0 || kind(k).fits(&column))
	}

	switch {
	case f.isNew() && column.Type == typed.String && f.isNumeric(&all):
		return []typed.ColumnType{typed.String, typed.Double}
	case holdsAll:
		return []typed.ColumnType{column.Type}
	case f.isNew() && !f.isID() && (f.isNumeric(&all) || f.isMajority(sum(all[:quoted]))):
		// Placeholders, such as "n/a", do not take the type from a field that users add up.
		return []typed.ColumnType{column.Type, typed.String}
	}
	return []typed.ColumnType{typed.String}
}

// betterTypes is missingTypes for a field whose columns accept all values, but hold numbers as text, or
// round integers.
func (f *field) betterTypes(all *counts) []typed.ColumnType {
	switch {
	case f.hasOnly(typed.String) && f.allColumns()[0].Automatic && f.isNumeric(all):
		return []typed.ColumnType{typed.Double}
	case f.hasOnly(typed.Double) && f.isInexact && all.of(oversized, fraction) == 0:
		return []typed.ColumnType{typed.Long}
	}
	return nil
}

// usualType returns the type for most values of f. It is a string if earlier windows had values of another
// sort, so that one column accepts both.
func (f *field) usualType(all *counts, maxRules typed.Rules) typed.ColumnType {
	// Two columns may not differ only in their rules. So if a time column rejects commas, a string holds them.
	times := all[timeText]
	if f.isNew() && maxRules >= typed.CommaFraction {
		times += all[commaTime]
	}

	switch {
	case times == f.values() && f.hasOnly(typed.Timestamp):
		return typed.Timestamp
	case f.isNew() && sum(all[:quoted]) == 0: // "75001" may be followed by "01000"
		return typed.String
	case f.isMajority(all.of(boolean)) && f.hasOnly(typed.Boolean):
		return typed.Boolean
	case f.isMajority(all.numbers()) && f.hasOnly(typed.Long, typed.Double):
		return f.numberType(all)
	}
	return typed.String
}

// numberType returns the type that holds all numbers of f.
func (f *field) numberType(all *counts) typed.ColumnType {
	fitsLong := all.of(oversized, fraction) == 0 && f.hasOnly(typed.Long) // earlier windows count too
	switch {
	case f.isID() && !fitsLong && (!f.isNew() || all.of(largeInteger, oversized) > 0): // a double would merge ids
		return typed.String
	case !fitsLong, f.isTyped && all[wholeFraction] > 0:
		return typed.Double
	case f.isID(), f.isTyped, all.of(largeInteger) > 0:
		return typed.Long
	}
	return typed.Double // JavaScript writes 42.00 as 42, so the next value may have a fraction
}
