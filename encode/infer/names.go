package infer

import (
	"bytes"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"queen/stages/typed"
)

var idName = regexp.MustCompile(`(?i:(^|[_. @$-])id)$|Id$|[\p{Ll}0-9]ID$`)

// freeName returns name if that is free. Otherwise it returns payload_ts for a name that every lake has,
// and total_2 for the name of a typed column.
func freeName(name string, taken []string) string {
	if typed.IsReservedName(name) {
		name = "payload_" + strings.TrimLeft(name, "_")
	}

	free := name
	for n := 2; hasName(taken, free); n++ {
		free = fmt.Sprintf("%s_%d", name, n)
	}
	return free
}

// FreeName returns a name that none of the columns has, such as total_2 for total.
func FreeName(name string, columns []typed.LakeColumn) string {
	taken := make([]string, len(columns))
	for i, c := range columns {
		taken[i] = c.Name
	}
	return freeName(name, taken)
}

func hasName(names []string, name string) bool {
	return slices.ContainsFunc(names, func(other string) bool { return typed.IsSameName(other, name) })
}

// looksLikeData reports whether the name of a field is more likely data than part of a schema:
//
//   - a number, a date or an IP address: 17, 2026-01-12
//   - an e-mail address or a URL
//   - a word with a serial number: u123456
//   - a random id, in which letters and digits take turns: U02AB4C6D, a UUID
//
// The names sha256, status_200, iso27001 and ec2_x86_64 are not data. A payload may have a million names,
// so the function does not use a regular expression.
func looksLikeData(name []byte) bool {
	const serialDigits, randomNumbers = 6, 3
	digits, numbers := 0, 0 // in a row, and runs of digits since the last underscore
	for _, c := range name {
		if c == '_' {
			numbers = 0
		}
		if c < '0' || c > '9' {
			digits = 0
			continue
		}

		digits++
		if digits == 1 {
			numbers++
		}
		if digits == serialDigits || numbers == randomNumbers {
			return true
		}
	}

	_, host, _ := bytes.Cut(name[min(1, len(name)):], []byte("@"))
	isAddress := bytes.Contains(host, []byte(".")) || bytes.Contains(name, []byte("://"))
	isNumeric := numbers > 0 && len(bytes.Trim(name, "0123456789:.TZ+-")) == 0 && name[0] <= '9'
	return isAddress || isNumeric
}
