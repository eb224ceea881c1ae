package main

import (
	"strings"
	"testing"
)

func TestColumnsAreSuggestedAddedAndListed(t *testing.T) {
	t.Parallel()
	sh, _ := startBroker(t)
	sh.run(exitOK, `{"id":1,"order":{"total":2.5},"tags":[]}`+"\n", "push orders")
	list, explanation := sh.run(exitOK, "", "queue columns suggest orders")
	if !strings.Contains(explanation, "an array") {
		t.Errorf("the explanation does not mention tags:\n%s", explanation)
	}
	sh.run(exitOK, list, "queue columns add orders --file -")
	sh.expect(exitOK, "queue columns add orders id:long id2:string:id", "added 1 column to queue orders: id2")
	sh.expect(exitFailed, "queue columns add orders id:double", "has the column id:long:id", "Nothing was changed")
	sh.expect(exitOK, "queue columns list orders", "order_total double order.total - no sink mirrors", "id2 string id")
	sh.expect(exitOK, "queue columns add ordrs id:long", "created queue ordrs")
}
