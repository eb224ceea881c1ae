// Package human formats quantities for people to read.
package human

import "fmt"

// Bytes returns a size in decimal units, like "512 B", "1.5 GB" or "304 MB". The console's format.js
// does the same.
func Bytes(n int64) string {
	if n < 1000 {
		return fmt.Sprintf("%d B", n)
	}
	size := float64(n) / 1000
	prefixes := "kMGTPE"
	for size >= 999.5 {
		size /= 1000
		prefixes = prefixes[1:]
	}
	if size >= 99.95 {
		return fmt.Sprintf("%.0f %cB", size, prefixes[0])
	}
	return fmt.Sprintf("%.1f %cB", size, prefixes[0])
}

// Count returns a number with its noun, like "1 queue" or "3 queues".
func Count[N int | int64](n N, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}
