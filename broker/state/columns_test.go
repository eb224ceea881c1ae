package state_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"queen/broker/command"
	"queen/broker/state"
	"queen/broker/state/kv"
	"queen/internal/testutil/crashdisk"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/stages/typed"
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

func TestVersion10RefusesOnlyTheUnitUTC(t *testing.T) {
	f := newGuardFixture(t, command.Version10)
	for column, isRefused := range map[string]bool{
		`"type":"timestamptz","unit":"utc"`: true,
		`"type":"timestamptz","unit":"ms"`:  false,
		`"type":"date"`:                     false,
	} {
		option, err := state.ColumnsOption([]byte(`[{"name":"at",` + column + `}]`))
		if err != nil {
			t.Fatal(err)
		}

		c := configureCmd(command.Configure{Tenant: tenantOne, Queue: "q", Options: []command.Option{option}})
		err = f.CheckVersion(c.Kind, c.Body)
		if _, refused := errors.AsType[*state.VersionError](err); refused != isRefused {
			t.Errorf("%s: %v", column, err)
		}
	}
}

func TestDropWaitsForVersion12(t *testing.T) {
	dropped := command.Option{Number: command.OptDroppedColumns, Type: command.TypeString, Str: "[]"}
	pointer, _ := sinkapi.Pointer{K: 1, End: 1, LastID: 7}.Encode() // as a resume reads it from a lake
	put := kv.Op{Kind: kv.Put, NS: state.SinkNamespace, Key: "s3:s:q:committed", Value: pointer, Forever: true}

	for version, isRefused := range map[int]bool{command.Version11: true, command.Version12: false} {
		f := newGuardFixture(t, version)
		for _, c := range []command.Command{
			configureCmd(command.Configure{Tenant: tenantOne, Queue: "q", Options: []command.Option{dropped}}),
			kvCmd(put),
		} {
			err := f.CheckVersion(c.Kind, c.Body)
			if _, refused := errors.AsType[*state.VersionError](err); refused != isRefused {
				t.Errorf("command %v at version %d: %v", c.Kind, version, err)
			}
		}
	}
}

// longestEntries returns an intent and a commit pointer with count columns and a full list of notices.
func longestEntries(t testing.TB, count int) (intent, pointer []byte) {
	var columns []typed.LakeColumn
	for i := range count {
		name := fmt.Sprintf("c%040d", i)
		c := typed.Column{Name: name, Type: typed.Long, Path: []string{name}}
		columns = append(columns, typed.NewLakeColumn(1e6+i, c, 1e15))
	}
	notices := slices.Repeat([]typed.Notice{{Path: []string{"a"}, Reason: typed.NoticeNames, At: 1e15}}, 180)

	intent, err := sinkapi.MarshalEntry(sinkapi.Intent{K: 1, End: 1e15, Columns: columns, Notices: notices})
	if err != nil {
		t.Fatal(err)
	}
	pointer, err = sinkapi.Pointer{K: 1, End: 1e15, Columns: columns, Notices: notices}.Encode()
	if err != nil {
		t.Fatal(err)
	}
	return intent, pointer
}

// newRetainWithColumns creates queues whose sink has the longest possible entries, and returns a
// function that applies a retain command to all of them.
func newRetainWithColumns(t testing.TB, queues, columns int) func() {
	intent, pointer := longestEntries(t, columns)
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

// Decoding the columns or the notices would take more than 1,000 allocations.
func TestRetentionDoesNotDecodeColumns(t *testing.T) {
	for _, columns := range []int{0, typed.MaxColumns} {
		allocations := testing.AllocsPerRun(10, newRetainWithColumns(t, 1, columns))
		if allocations > 1000 {
			t.Errorf("a retain command for a queue with %d columns takes %.0f allocations", columns, allocations)
		}
	}
}

func BenchmarkRetainWithColumns(b *testing.B) {
	retain := newRetainWithColumns(b, 64, typed.MaxColumns)
	for b.Loop() {
		retain()
	}
}
