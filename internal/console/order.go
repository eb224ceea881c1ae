package console

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"queen/broker/api"
)

// orders has the ways to sort a list, by the value of the parameter sort. The default order is
// under "", and the order "name" breaks ties.
type orders[T any] map[string]func(a, b T) int

// choose returns the comparison that a request asks for.
func (o orders[T]) choose(req api.ConsoleRequest) (func(a, b T) int, error) {
	compare, byName := o[req.Sort], o["name"]
	if compare == nil {
		names := slices.Sorted(maps.Keys(o))[1:] // without ""
		return nil, api.BadRequestError(
			fmt.Sprintf("sort is %.64q, but must be one of %s", req.Sort, strings.Join(names, ", ")))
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

// pageOf returns the elements of a sorted list that a request asks for.
func pageOf[T any](list []T, req api.ConsoleRequest) []T {
	return append([]T{}, list[min(req.Offset, len(list)):min(req.Offset+req.Limit, len(list))]...)
}
