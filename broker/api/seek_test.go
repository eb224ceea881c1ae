package api

import (
	"fmt"
	"testing"
)

func TestSeekCountsWhatItSkipsAndRepeats(t *testing.T) {
	f := newFixture(t, nil)
	f.pushIDs(t, "a", "1", "2") // at 10:00:01
	f.pushIDs(t, "b", "3")      // at 10:00:02
	f.pushIDs(t, "a", "4")      // at 10:00:03
	f.pushIDs(t, "b", "5", "6") // at 10:00:04

	const query, path = "?consumerGroup=g&subscriptionMode=all&partitions=2", "POST consumer-groups/g/queues/q/"
	f.pop(t, "/partition/a"+query+"&autoAck=true", "1 2 4")

	proposed := f.proposed
	for _, c := range []struct {
		route, body       string
		skipped, repeated int
	}{
		{route: "seek", body: `"toEnd":true`, skipped: 3},
		{route: "seek", body: `"timestamp":0`, repeated: 3},
		{route: "seek", body: `"timestamp":"2026-10-02T10:00:03Z"`, skipped: 1, repeated: 1},
		{route: "seek", body: `"timestamp":"2026-10-02T12:00:04+02:00"`, skipped: 1},
		{route: "partitions/a/seek", body: `"timestamp":"2026-10-02T10:00:03Z"`, repeated: 1},
		{route: "partitions/b/seek", body: `"timestamp":"2026-10-02T10:00:03Z"`, skipped: 1},
	} {
		f.contains(t, 200, path+c.route, `{"dryRun":true,`+c.body+"}", `"queues":["q"]`,
			fmt.Sprintf(`"updated":false,"skipped":%d,"repeated":%d}`, c.skipped, c.repeated))
	}

	f.contains(t, 404, path+"partitions/c/seek", `{"dryRun":true,"toEnd":true}`, `has no partition \"c\"`)
	f.contains(t, 404, "POST consumer-groups/g/queues/typo/seek", `{"dryRun":true,"toEnd":true}`, `queue \"typo\"`)
	f.contains(t, 400, path+"seek", `{"dry_run":true,"toEnd":true}`, `unknown field \"dry_run\"`)
	f.contains(t, 400, path+"seek?dryRun=true", "", "no query parameters")
	f.contains(t, 400, path+"seek", `{"dryRun":true}`, "toEnd")
	if f.proposed != proposed {
		t.Fatalf("the dry runs proposed %d commands", f.proposed-proposed)
	}

	f.contains(t, 200, path+"seek", `{"timestamp":"2026-10-02T10:00:03Z","position":null}`,
		`"updated":true,"skipped":1,"repeated":1}`)
	// After the seek the group has no cursors, and the counts must still be right.
	f.contains(t, 200, path+"seek", `{"toEnd":true,"dryRun":true}`, `"skipped":3,"repeated":0}`)
	f.pop(t, query, "4 5 6")
}

func TestSeekCountsAllPagesAndQueuesButNotRemovedRecords(t *testing.T) {
	f := newFixture(t, nil)
	f.setOptions(t, `"retentionEnabled":true,"retentionSeconds":1`)
	f.pushIDs(t, "0", "removed")
	f.retain(t)
	f.pushPartitions(t, 600)
	f.expect(t, 201, "POST", "/api/v1/push", `{"items":[{"queue":"other","payload":1}]}`)
	f.pop(t, "?consumerGroup=g&subscriptionMode=new", "")
	f.expect(t, 204, "GET", "/api/v1/pop/queue/other?consumerGroup=g&subscriptionMode=new", "")
	const path = "POST consumer-groups/g/subscription"
	f.contains(t, 200, path, `{"subscriptionTimestamp":0}`, `"rowsUpdated":2`, `"skipped":0,"repeated":601}`)
	f.contains(t, 200, path, `{"toEnd":true}`, `"skipped":601,"repeated":0}`)
}

func TestSeekNeverSkipsMessagesThatAreNotPushedYet(t *testing.T) {
	f := newFixture(t, nil)
	f.pushIDs(t, "a", "1") // at 10:00:01
	const query, path = "?consumerGroup=g&subscriptionMode=all&autoAck=true", "POST consumer-groups/g/queues/q/seek"
	f.pop(t, query, "1")
	for _, future := range []string{`"2026-10-02T12:00:00Z"`, "9223372036854775807"} {
		f.contains(t, 400, path, `{"timestamp":`+future+"}", "in the future", "It is now 2026-10-02T10:00:")
	}
	f.contains(t, 200, path, `{"timestamp":"2026-10-02T10:00:50Z"}`) // the client's clock is ahead
	f.pushIDs(t, "a", "2")
	f.pop(t, query, "2")
}

// The Rust client sends its present time, and expects to get it back.
func TestSeekRepeatsATimeThatIsJustAheadOfTheLogClock(t *testing.T) {
	f := newFixture(t, nil)
	f.pushIDs(t, "a", "1")
	f.pop(t, "?consumerGroup=g&subscriptionMode=all", "1") // at 10:00:02
	const path = "POST consumer-groups/g/subscription"
	f.contains(t, 200, path, `{"subscriptionTimestamp":"2026-10-02T10:00:02.5Z"}`, `:"2026-10-02T10:00:02.5Z"`)
	f.contains(t, 200, path, `{"subscriptionTimestamp":"2026-10-02T10:00:50Z"}`, `:"2026-10-02T10:00:03.0`)
}

func TestSeekAndMessageListReportARemovedTime(t *testing.T) {
	f := newFixture(t, nil)
	f.setOptions(t, `"retentionEnabled":true,"retentionSeconds":1`)
	f.pushIDs(t, "a", "removed")
	f.retain(t)
	f.pop(t, "?consumerGroup=g", "")
	const path, old = "POST consumer-groups/g/queues/q/seek", `{"timestamp":"2026-10-01T00:00:00Z"}`
	f.contains(t, 200, path, old, `"success":true`, `"removed":[{"queue":"q","before":"2026-10-02T10:`, `"oldest":null}]`)
	f.pushIDs(t, "a", "kept")
	f.contains(t, 200, path, old, `"oldest":"2026-10-02T10:`)
	f.contains(t, 200, "GET messages?queue=q&from=2026-10-01T00:00:00Z", "", `"removedBefore":"2026-10-02T10:`)

	// These responses end where "removed" would follow.
	for _, body := range []string{`{"timestamp":0}`, `{"toEnd":true}`} {
		f.contains(t, 200, path, body, `"repeated":0}`)
	}
}
