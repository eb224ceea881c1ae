package console

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"queen/broker/api"
)

// orders maps each value of the query parameter "sort" to a comparison. The key "" gives the
// default order. The comparison for "name" also breaks the ties of all other comparisons.
type orders[T any] map[string]func(a, b T) int

// choose returns the comparison that a request asks for.
func (o orders[T]) choose(req Request) (func(a, b T) int, error) {
	compare, byName := o[req.Sort], o["name"]
	if compare == nil {
		names := slices.Sorted(maps.Keys(o))[1:] // without ""
		return nil, api.BadRequestf("sort is %.64q, but must be one of %s", req.Sort, strings.Join(names, ", "))
	}
	return func(a, b T) int {
		if req.Reverse {
			a, b = b, a
		}
		return cmp.Or(compare(a, b), byName(a, b))
	}, nil
}

func alphabetical[T any](text func(T) string) func(a, b T) int {
	return func(a, b T) int { return strings.Compare(text(a), text(b)) }
}

func largestFirst[T any, N cmp.Ordered](number func(T) N) func(a, b T) int {
	return func(a, b T) int { return cmp.Compare(number(b), number(a)) }
}

// pageOf returns the part of a sorted list that the request's offset and limit select.
func pageOf[T any](list []T, req Request) []T {
	return append([]T{}, list[min(req.Offset, len(list)):min(req.Offset+req.Limit, len(list))]...)
}
