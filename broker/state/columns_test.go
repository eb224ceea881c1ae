package state_test

import (
	"fmt"
	"strings"
	"testing"

	"queen/broker/command"
	"queen/broker/kv"
	"queen/broker/state"
	"queen/internal/testutil/crashdisk"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// columnsOption returns the option for the columns c0, c1 and so on.
func columnsOption(count int, columnType string) command.Option {
	var entries []string
	for i := range count {
		entries = append(entries, fmt.Sprintf(`{"name":"c%d","type":%q}`, i, columnType))
	}
	o, err := state.ColumnsOption([]byte("[" + strings.Join(entries, ",") + "]"))
	if err != nil {
		panic(err)
	}
	return o
}

func TestColumnsCannotBeRemovedAfterARestart(t *testing.T) {
	configure := func(count int) command.Command {
		return configureCmd(command.Configure{Queue: "q", Options: []command.Option{columnsOption(count, "long")}})
	}
	fs := crashdisk.New()
	n := openNode(t, fs, 1)
	n.apply(1e15, configure(2))
	if err := n.Flush(); err != nil {
		t.Fatal(err)
	}
	n.close()

	n = openNode(t, fs, 2)
	defer n.close()
	results := n.apply(1e15+1, configure(1), configure(3))
	conflict, _ := results[0].(*state.ColumnConflict)
	config, _ := results[1].(*state.QueueConfig)
	if conflict == nil || conflict.Column.Name != "c1" || config == nil || len(config.Columns) != 3 {
		t.Errorf("a shorter list: %+v; a longer list: %+v", results[0], results[1])
	}
}

// longestEntries returns an intent and a commit pointer with the longest possible list of columns.
func longestEntries(t testing.TB) (intent, pointer []byte) {
	var columns []sinkapi.LakeColumn
	for i := range sinkapi.MaxColumns {
		c := sinkapi.Column{Name: fmt.Sprintf("c%063d", i), Type: sinkapi.Timestamp}
		for range sinkapi.MaxPathNames { // JSON doubles the length of each quote
			c.Path = append(c.Path, strings.Repeat(`"`, sinkapi.MaxPathBytes/sinkapi.MaxPathNames))
		}
		columns = append(columns, sinkapi.LakeColumn{ID: 1<<29 + i, Column: c, Since: 1e15})
	}
	intent, err := sinkapi.MarshalEntry(sinkapi.Intent{K: 1, End: 1e15, Columns: columns})
	if err != nil {
		t.Fatal(err)
	}
	pointer, err = sinkapi.Pointer{K: 1, End: 1e15, Columns: columns}.Encode()
	if err != nil {
		t.Fatal(err)
	}
	return intent, pointer
}

// newRetainWithColumns creates queues whose sink has the longest possible entries, and returns a
// function that applies a retain command to all of them.
func newRetainWithColumns(t testing.TB, queues int) func() {
	intent, pointer := longestEntries(t)
	if len(intent) > kv.MaxValue/2 {
		t.Fatalf("an intent of %d bytes leaves too little room for its other fields", len(intent))
	}
	n := newNode(t)
	retain := command.Retain{MaxAppends: command.DefaultMaxAppends}
	for i := range queues {
		name := fmt.Sprint("q", i)
		entry := func(suffix string, value []byte) kv.Op {
			key := "s3:s:" + name + ":" + suffix
			return kv.Op{Kind: kv.Put, NS: state.SinkNamespace, Key: key, Value: value, Forever: true}
		}
		n.apply(1e15, configureCmd(command.Configure{Queue: name, Options: []command.Option{
			{Number: command.OptRetentionEnabled, Type: command.TypeBool, Bool: true},
			{Number: command.OptRetentionSeconds, Type: command.TypeInt, Int: 1},
			{Number: command.OptRetentionSinkHold, Type: command.TypeString, Str: "s"},
		}}), kvCmd(
			entry("start", []byte(`{"start":"earliest"}`)), entry("intent", intent), entry("committed", pointer),
		))
		retain.Queues = append(retain.Queues, record.QueueID(i+1))
	}
	return func() { n.apply(1e15, command.Command{Kind: command.KindRetain, Body: retain.Append(nil)}) }
}

// Decoding the columns of one entry would take more than 1,000 allocations.
func TestRetentionDoesNotDecodeColumns(t *testing.T) {
	allocations := testing.AllocsPerRun(10, newRetainWithColumns(t, 1))
	if allocations > 1000 {
		t.Errorf("a retain command for one queue takes %.0f allocations", allocations)
	}
}

func BenchmarkRetainWithColumns(b *testing.B) {
	retain := newRetainWithColumns(b, 64)
	for b.Loop() {
		retain()
	}
}
