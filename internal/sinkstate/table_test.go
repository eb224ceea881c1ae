package sinkstate

import (
	"regexp"
	"strings"
	"testing"
)

func TestTableNamesArePlainAndDistinct(t *testing.T) {
	long := strings.Repeat("q", 300)
	seen := map[string]bool{}
	for queue, want := range map[string]string{
		"orders":            `orders`,
		"orders_2":          `orders_2`,
		"Or.ders":           `or_ders__[0-9a-f]{12}`,
		"or-ders":           `or_ders__[0-9a-f]{12}`,
		"é/%":               `_____[0-9a-f]{12}`,
		TableName("Orders"): `orders__[0-9a-f]{12}__[0-9a-f]{12}`,
		"Orders":            `orders__[0-9a-f]{12}`,
		long:                `q{100}__[0-9a-f]{12}`,
		long + "q":          `q{100}__[0-9a-f]{12}`,
	} {
		name := TableName(queue)
		if !regexp.MustCompile(`^`+want+`$`).MatchString(name) || seen[name] || !IsTableName(name) {
			t.Errorf("%q has the table %s", queue, name)
		}
		seen[name] = true
	}
}
