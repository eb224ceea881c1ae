package mutation

// The five invariants of docs/DESIGN.md section 3.
const (
	timestamps = "timestamps"
	set        = "set"
	bytes      = "bytes"
	fence      = "fence"
	pointer    = "pointer"
)

// consumers stands for the rules that test/consumetest checks.
const consumers = "consumers"

// tables stands for the rules of Iceberg tables. Above all, a snapshot holds exactly the windows up
// to some k.
const tables = "tables"

// history stands for the rule that a consumer never gets a wrong record from the lake.
const history = "history"

// health stands for the rule that the status is Healthy only while the lakes are complete.
const health = "health"

// progress stands for the rule that a slow link or a sick connection does not stall a sink.
const progress = "progress"

// formation stands for the rule that empty or restored nodes never start a second cluster.
const formation = "formation"

// copies stands for the rules of a restored or recovered cluster (broker/state/recovery.go).
const copies = "copies"

// succession stands for the rules of an empty cluster that continues from a lake (internal/roster).
const succession = "succession"

// kafka stands for the invariants of the Kafka listener (broker/kafka/doc.go).
const kafka = "kafka"

// majority stands for the rule that one node's clock, encryption key or default retention decides nothing.
const majority = "majority"

// leadership stands for the rules by which a leader with broken links gives way.
const leadership = "leadership"

// erasure stands for the rules that an erasure changes no other record, never replaces an object with a bad one, and
// is not undone.
const erasure = "erasure"

// table lists the mutations that unit tests must detect.
var table = []mutation{
	{
		invariant: erasure, description: "an erasure also removes a record that is not named",
		file: "internal/sink/erase/window.go", from: "m.Erased = m.Erased.Union(records)",
		to: "m.Erased = m.Erased.Union(records); if m.K == 1 { " +
			`m.Erased = m.Erased.Union(record.Runs{{Partition: "a", TS: *m.MinTS, From: 2, To: 2}}) }`,
		pkg: "internal/node", test: "TestErasureRemovesOnlyTheNamedRecords", wantMessage: "the record a3 has changed",
	},
	{
		invariant: erasure, description: "an object is overwritten although a new table lists it again",
		file: "internal/sinkstate/table.go", from: "t.Erasure = TableErasure{}", to: "",
		pkg: "internal/node", test: "TestErasureGoesOnPastAFileThatItCannotChange", wantMessage: "the table lists",
	},
	{
		invariant: erasure, description: "a download is rewritten without a check of its hash",
		file: "internal/sink/erase/file.go", from: "return c.SHA256 == hash", to: `return hash != ""`,
		pkg: "internal/node", test: "TestRefusedErasureChangesNothing", wantMessage: "it is damaged",
	},
	{
		invariant: erasure, description: "an object is replaced before its manifest names the new hash",
		file: "internal/sink/erase/window.go", from: "if err := m.save(ctx); err != nil || !slices",
		to:  "if !slices",
		pkg: "internal/node", test: "TestErasureFinishesAfterACrashAtAnyWrite",
		wantMessage: "the manifest does not name the hash",
	},
	{
		invariant: erasure, description: "an object is replaced while its first upload may still arrive",
		file: "internal/sink/erase/file.go", from: "Remaining(key); delay > 0", to: "Remaining(key); false",
		pkg: "internal/node", test: "TestErasureWaitsForALateUpload", wantMessage: "the erased record a1 is still in",
	},
	{
		invariant: erasure, description: "a redo uploads an erased window again",
		file: "upload/find.go", from: "if !isErased && (", to: "if _ = isErased; (",
		pkg: "internal/node", test: "TestRedoAfterARestoreBringsNoErasedRecordBack",
		wantMessage: "the erased record a1 is still in",
	},
	{
		invariant: kafka, description: "a batch is stored whatever its producer has stored before",
		file: "broker/state/producers.go", from: "case !recent.Accepts(a):", to: "case false:",
		pkg: "internal/node", test: "TestKafkaRetryReturnsTheFirstOffsets",
		wantMessage: `retry: got "offset 5"`,
	},
	{
		invariant: kafka, description: "a batch is stored although the record before it is missing",
		file: "broker/state/producer/producer.go", from: " && a.SkipGap", to: "",
		pkg: "internal/node", test: "TestKafkaBatchAfterAGapIsRefused", wantMessage: `after a gap: got "offset 2"`,
	},
	{
		invariant: kafka, description: "other records with the same sequence numbers count as a retry",
		file: "broker/state/producer/producer.go", from: " && stored.Hash == b.Hash", to: "",
		pkg: "internal/node", test: "TestKafkaDifferentBatchIsNotADuplicate",
		wantMessage: `one other value: got "offset 0"`,
	},
	{
		invariant: succession, description: "a new cluster ignores another cluster's roster",
		file: "internal/roster/keeper.go", from: "hasMirrored || err != nil",
		to:  "hasMirrored || err == nil",
		pkg: "internal/roster", test: "TestForeignRosterStopsOnlyAClusterThatHasWrittenNothing",
		wantMessage: "is not unconfirmed",
	},
	{
		invariant: succession, description: "a stray roster stops a cluster that has written a window",
		file: "internal/roster/keeper.go", from: "hasMirrored || err != nil",
		to:  "hasMirrored && err != nil",
		pkg: "internal/roster", test: "TestForeignRosterStopsOnlyAClusterThatHasWrittenNothing",
		wantMessage: "must only warn",
	},
	{
		invariant: succession, description: "an unconfirmed cluster writes its roster",
		file: "internal/roster/keeper.go", from: "case v.recovery.CheckConfirmed() != nil:",
		to:  "case false:",
		pkg: "internal/roster", test: "TestUnconfirmedClusterLoadsEachQueueOnceAndWritesNothing",
		wantMessage: "the cluster has written",
	},
	{
		invariant: succession, description: "a restart loads a queue again",
		file: "broker/state/continue.go", from: "c.Once && entry.isLoaded(q)",
		to:  "false",
		pkg: "internal/roster", test: "TestUnconfirmedClusterLoadsEachQueueOnceAndWritesNothing",
		wantMessage: "a loaded queue has changed",
	},
	{
		invariant: succession, description: "a late node changes the groups of a loaded queue",
		file: "internal/roster/load.go", from: "if isLoaded || err != nil {",
		to:  "if isLoaded && err != nil {",
		pkg: "internal/roster", test: "TestLateNodeDoesNotChangeALoadedQueue",
		wantMessage: "a loaded queue has changed",
	},
	{
		invariant: succession, description: "a successor mirrors before it has replaced the roster",
		file: "internal/roster/keeper.go", from: "err == nil || !v.isTakingOver, err",
		to:  "true, err",
		pkg: "internal/roster", test: "TestConfirmedClusterLoadsNewQueuesAndReplacesTheRosterFirst",
		wantMessage: "before the roster is replaced",
	},
	{
		invariant: succession, description: "a cluster is confirmed while the original writes its roster",
		file: "internal/roster/keeper.go", from: "age >= quietPeriod",
		to:  "age >= 0",
		pkg: "internal/roster", test: "TestConfirmationWaitsUntilTheOriginalHasStoppedWriting",
		wantMessage: "want a refusal",
	},
	{
		invariant: succession, description: "a replaced cluster stays confirmed",
		file: "internal/roster/keeper.go", from: "slices.Contains(stored.Replaced, v.self)",
		to:  "false",
		pkg: "internal/roster", test: "TestReplacedClusterBecomesUnconfirmed",
		wantMessage: "is not unconfirmed",
	},
	{
		invariant: succession, description: "another cluster's roster is overwritten",
		file: "internal/roster/keeper.go", from: "case !isOurs && len(stored.Queues) > 0:",
		to:  "case false:",
		pkg: "internal/roster", test: "TestUnreadableOrForeignRosterIsNotOverwritten",
		wantMessage: "the cluster has written",
	},
	{
		invariant: formation, description: "a cluster forms although a listed peer has not answered",
		file: "broker/raftnode/bootstrap.go", from: "return a.err != nil || a.HasData || a.Join || !slices",
		to:  "if a.err != nil { return false }; return a.HasData || a.Join || !slices",
		pkg: "broker", test: "TestWipedMajorityWaitsForTheSurvivor", wantMessage: "does not wait",
	},
	{
		invariant: formation, description: "a cluster forms although a listed peer has data",
		file: "broker/raftnode/bootstrap.go", from: "a.HasData || a.Join", to: "a.Join",
		pkg: "broker", test: "TestWipedMajorityWaitsForTheSurvivor", wantMessage: "does not wait",
	},
	{
		invariant: formation, description: "a cluster forms although a peer has another list",
		file: "broker/raftnode/bootstrap.go", from: " || !slices.Equal(a.Peers, s.self.Peers)", to: "",
		pkg: "broker", test: "TestMistakeOfOneNodeIsRepairedByCorrectingIt", wantMessage: "does not wait",
	},
	{
		invariant: formation, description: "a node keeps an entry 1 that has seen no election",
		file: "broker/raftnode/bootstrap.go", from: "beforeElection := term <= 1", to: "beforeElection := term < 1",
		pkg: "broker/raftnode", test: "TestCorrectedListReplacesEntryOne", wantMessage: "no leader",
	},
	{
		invariant: formation, description: "a restored node does not wait for its peers",
		file: "broker/raftnode/bootstrap.go", from: "fresh == 1 || restored == 1", to: "fresh == 1",
		pkg: "broker", test: "TestRestoredNodeDoesNotSplitALiveCluster", wantMessage: "does not wait",
	},
	{
		invariant: formation, description: "a node starts although a cluster that it does not list calls it",
		file: "broker/raftnode/bootstrap.go", from: "case len(s.callers) > 0, ", to: "case ",
		pkg: "broker", test: "TestRestoredNodeDoesNotSplitALiveCluster", wantMessage: "does not wait",
	},
	{
		invariant: formation, description: "a sole voter serves beside a listed peer of another cluster",
		file: "broker/raftnode/leadership.go", from: `f.Summary != ""`, to: `f.Summary == "never"`,
		pkg: "broker", test: "TestSoleVoterDoesNotServeBesideAnotherCluster", wantMessage: "serves beside",
	},
	{
		invariant: formation, description: "a restored node takes entries from a leader without a cluster ID",
		file: "broker/cluster.go", from: "return recovered", to: "return recovered && false",
		pkg: "broker", test: "TestRestoredNodeTakesNoEntriesFromANodeWithoutID", wantMessage: "stream of kind 1",
	},
	{
		invariant: formation, description: "a restored node starts beside a peer that may vote already",
		file: "broker/raftnode/bootstrap.go", from: " || a.HasData || a.Voting", to: " || a.HasData",
		pkg: "broker/raftnode", test: "TestRestoredNodeWaitsForAPeerThatHasBootstrapped", wantMessage: "waits for",
	},
	{
		invariant: formation, description: "a node on an empty disk follows any leader",
		file: "broker/raftnode/term.go", from: "if hasTerm || ", to: "if true || hasTerm || ",
		pkg: "broker/raftnode", test: "TestReplacedNodeDoesNotFollowADeposedLeader",
		wantMessage: "has acknowledged a push",
	},
	{
		invariant: formation, description: "a voter starts from its snapshot without its raft log",
		file: "broker/startup.go", from: "if b.base.Index == 0 || ", to: "if true || ",
		pkg: "broker", test: "TestVoterThatHasOnlyASnapshotDoesNotStart", wantMessage: "the node has started",
	},
	{
		invariant: kafka, description: "a commit is applied although its group's fence has changed",
		file: "broker/kafka/fence.go", from: "Required: true", to: "Required: false",
		pkg: "broker/kafka", test: "TestLateCommitCannotMoveAnOffsetBack", wantMessage: "the stored offset is 5",
	},
	{
		invariant: kafka, description: "a rebalance leaves the group's fence as it is",
		file: "broker/kafka/membership.go", from: "_, err = h.updateFence(false, isCurrent)", to: "",
		pkg: "internal/node", test: "TestKafkaMemberSurvivesRestarts",
		wantMessage: `the assignment of kept: got "UNKNOWN_MEMBER_ID"`,
	},
	{
		invariant: health, description: "the delete of a paused compacted topic hides what the lake lacks",
		file: "broker/state/owed.go", from: "(o.IsDisabled() || o.ByNameOnly)", to: "o.IsDisabled()",
		pkg: "internal/node", test: "TestCompactedTopicThatIsPausedByItsDefaultHidesNoLoss",
		wantMessage: "the topic was deleted",
	},
	{
		invariant: health, description: "a half-written TLS file replaces a working one",
		file: "internal/base/tlsfiles/tlsfiles.go", from: "incomplete > 0", to: "false",
		pkg: "internal/base/tlsfiles", test: "TestHalfWrittenFileIsKeptOut", wantMessage: "bytes of another block",
	},
	{
		invariant: health, description: "nodes with different settings are not reported",
		file: "internal/health/agreement.go", from: "len(settled) < 2", to: "len(settled) < 3",
		pkg: "internal/health", test: "TestDifferentSettingsNameTheOddNodes", wantMessage: "one odd node",
	},
	{
		invariant: health, description: "a certificate that the peers would reject replaces one that works",
		file: "internal/base/tlsfiles/tlsfiles.go", from: "err != nil && r.verify(old) == nil", to: "false",
		pkg: "internal/base/tlsfiles", test: "TestBrokenRenewalKeepsThePreviousFiles", wantMessage: "unknown authority",
	},
	{
		invariant: copies, description: "a sink runs in an unconfirmed cluster",
		file: "broker/binder.go",
		from: "recovery.CheckConfirmed(), ", to: "",
		pkg: "broker", test: "TestRecoveredClusterIsUnconfirmedOnEveryNodeUntilItIsAnswered",
		wantMessage: "may run",
	},
	{
		invariant: copies, description: "a copy may use the lake of the original",
		file: "broker/state/recovery.go",
		from: "r.Forbidden = r.Forbidden.union(r.Inherited)", to: "",
		pkg: "broker", test: "TestRecoveredClusterIsUnconfirmedOnEveryNodeUntilItIsAnswered",
		wantMessage: "belongs to the original",
	},
	{
		invariant: copies, description: "retention runs in an unconfirmed cluster",
		file: "broker/state/retain.go",
		from: "if reader.s.retentionRests() {", to: "if false {",
		pkg: "broker/state", test: "TestRetentionWaitsForTheConfirmationAndThenForTheSink",
		wantMessage: "want 5 and 0",
	},
	{
		invariant: copies, description: "the wait for a sink does not start at the confirmation",
		file: "broker/state/recovery.go",
		from: "[]retention.Span{{To: tx.now()}}", to: "[]retention.Span(tx.s.pauses)",
		pkg: "broker/state", test: "TestRetentionWaitsForTheConfirmationAndThenForTheSink",
		wantMessage: "want 5 and 0",
	},
	{
		invariant: copies, description: "a cluster that was never restored takes an answer",
		file: "broker/state/recovery.go",
		from: "case !r.Unconfirmed():", to: "case false:",
		pkg: "broker/state", test: "TestOnlyAnUnconfirmedClusterTakesAnAnswer",
		wantMessage: "want not waiting",
	},
	{
		invariant: copies, description: "a copy keeps the sinks of tenants",
		file: "broker/state/sink_removal.go",
		from: "{TenantSinkNamespace, ", to: "{",
		pkg: "broker/state", test: "TestCopyRemovesAllSinksInSteps",
		wantMessage: "commands have left",
	},
	{
		invariant: majority, description: "the log clock follows the most advanced clock",
		file: "broker/raftnode/clock.go", from: "clocks[len(clocks)-quorum]", to: "clocks[len(clocks)-1]",
		pkg: "broker/raftnode", test: "TestLeaderCannotMoveTheLogClockInSmallSteps",
		wantMessage: "the timestamp is off by",
	},
	{
		invariant: majority, description: "the first entry after a downtime does not wait for the voters' clocks",
		file: "broker/raftnode/clock_check.go", from: "if seenRunning {", to: "if seenRunning || true {",
		pkg: "broker/raftnode", test: "TestLogClockIgnoresTheWrongClockOfOneNode",
		wantMessage: "the timestamp is off by",
	},
	{
		invariant: majority, description: "a node's own key is enough",
		file: "broker/raftnode/voters.go", from: "if same >= p.quorum() {", to: "if same >= 1 {",
		pkg: "broker/raftnode", test: "TestKeyNeedsAMajorityOfTheVoters", wantMessage: "want a refusal",
	},
	{
		invariant: majority, description: "a node's own default retention is enough",
		file: "broker/raftnode/voters.go",
		from: "return candidate.Retention, true", to: "return n.opts.Retention, true",
		pkg: "broker", test: "TestDefaultRetentionNeedsAMajorityOfTheVoters",
		wantMessage: "has retentionSeconds=10, want 600",
	},
	{
		invariant: majority, description: "one node shortens the wait for a sink",
		file: "broker/raftnode/voters.go", from: "return waits[len(waits)/2]", to: "return waits[0]",
		pkg: "broker", test: "TestShorterWaitForASinkNeedsAMajorityOfTheVoters", wantMessage: "retention waits for",
	},
	{
		invariant: majority, description: "a push binds a queue to a key that no majority has",
		file: "broker/service/encrypt.go", from: "{ return q.Key == 0 }", to: "{ return false }",
		pkg: "broker/api", test: "TestOnlyAMajorityDecidesTheKeyOfAQueue", wantMessage: ": 201 ",
	},
	{
		invariant: majority, description: "`lake wait` counts an age on the client's clock",
		file: "internal/cli/lake/wait.go", from: "f.through.CountFrom(now)", to: "",
		pkg: "internal/cli/root", test: "TestLakeWaitTakesNowFromTheLogClock", wantMessage: "want exit code",
	},
	{
		invariant: tables, description: "a publisher that is out of date may write the table's entry",
		file: "internal/iceberg/publisher.go", from: "Expect:   new(s.entryVersion),", to: "Expect: nil,",
		pkg: "internal/iceberg", test: "TestStalePublisherWritesTheSameBytes",
		wantMessage: "was sent with two different bodies",
	},
	{
		invariant: tables, description: "a redo takes in the windows that were committed after its intent",
		file: "internal/iceberg/publisher.go", from: "p.readWindows(ctx, in.From, in.To)",
		to:  "p.readWindows(ctx, in.From, s.pointer.K)",
		pkg: "internal/iceberg", test: "TestCrashBeforeOrAfterAnyRequestLeavesWholeVersions",
		wantMessage: "is listed twice",
	},
	{
		invariant: tables, description: "the version number of a compaction that has failed is used again",
		file: "internal/iceberg/publisher.go", from: "// another build's intent, or a compaction\n",
		to:  "\ns.LastVersion--\n",
		pkg: "internal/iceberg", test: "TestAbandonedCompactionIsNotRepeated",
		wantMessage: "was sent with two different bodies",
	},
	{
		invariant: tables, description: "a compaction keeps an original beside its compacted file",
		file: "internal/iceberg/replace.go", from: "r.replaced[url] = true",
		to:  "r.replaced[url] = s.Key != c.Merged[0].Key",
		pkg: "internal/iceberg", test: "TestCompactionWorksThroughTheFinishedDays", wantMessage: "is listed twice",
	},
	{
		invariant: tables, description: "a compaction removes an object that is not in its compacted file",
		file: "internal/iceberg/replace.go", from: "if r.replaced[e.File.Path] {",
		to:  "if e.File.Partition.Day == r.added[0].Partition.Day {",
		pkg: "internal/iceberg", test: "TestObjectThatCannotBeMergedStaysInTheTable", wantMessage: "is not listed",
	},
	{
		invariant: tables, description: "gc forgets the files that only earlier snapshots list",
		file: "internal/lake/gc.go", from: "needed[0].List", to: "m.Current().List",
		pkg: "internal/lake/audit", test: "TestGCRemovesAReplacedFileWithItsLastSnapshot",
		wantMessage: "is listed: true, and kept: false",
	},
	{
		invariant: tables, description: "a filled file names a compacted file as its original",
		file: "internal/iceberg/replace.go", from: "append(manifest.Replaces, s.Originals...)",
		to:  "append(manifest.Replaces, Original{Key: s.Key, Records: s.Records})",
		pkg: "internal/iceberg", test: "TestFillReplacesObjectsOfAnySizeAndCompactedFiles",
		wantMessage: "is in no such window",
	},
	{
		invariant: tables, description: "a rebuilt table does not repeat its fills",
		file: "internal/sinkstate/fill.go", from: "return f.Restart(*f.FilledFrom)", to: "return f",
		pkg: "internal/iceberg", test: "TestRebuildRepeatsTheFillsThatWereDone", wantMessage: "the fill is",
	},
	{
		invariant: tables, description: "a drop expires the earlier snapshots",
		file: "internal/iceberg/version.go", from: "w.next.DroppedBefore = date",
		to:  "w.next.DroppedBefore = date; w.snapshots = nil",
		pkg: "internal/iceberg", test: "TestDropDays", wantMessage: "the drop has expired the earlier snapshots",
	},
	{
		invariant: bytes, description: "a redo takes the queue's current columns",
		file: "commit/intentstage.go",
		from: "s.schema = s.ledger.open.Schema()",
		to: "s.schema.Columns = typed.NextColumns(s.schema.Columns, s.opts.Columns(), w.KeyStart); " +
			"s.ledger.open.Columns = s.schema.Columns",
		pkg: "commit", test: "TestRedoKeepsTheColumnsOfItsIntent", wantMessage: "window 1 has the columns",
	},
	{
		invariant: tables, description: "field ids come from the queue's list, not from the previous window",
		file: "commit/intentstage.go", from: "s.schema.Next(wanted, ", to: "typed.Schema{}.Next(wanted, ",
		pkg: "commit", test: "TestRedoKeepsTheColumnsOfItsIntent", wantMessage: "window 2 has the columns",
	},
	{
		invariant: timestamps, description: "the timestamp is what was proposed, not what the applied log allows",
		file: "broker/state/apply.go", from: "m.now = max(proposed, before+1)", to: "m.now = proposed",
		pkg: "broker/state", test: "TestNoTimestampFallsBelowSafeTime", wantMessage: "appends lost",
	},
	{
		invariant:   timestamps,
		description: "two pushes may share a timestamp, so one may get a timestamp that was reported as closed",
		file:        "broker/state/apply.go", from: "m.now = max(proposed, before+1)",
		to:  "m.now = max(proposed, before)",
		pkg: "broker/state", test: "TestNoTimestampFallsBelowSafeTime", wantMessage: "appends lost",
	},
	{
		invariant:   timestamps,
		description: "the safe time is shown when an entry arrives, before its effects can be read",
		file:        "broker/state/apply.go", from: "steps, err := decode(entry)",
		to: "early, _ := command.Decode(entry); s.now.Store(int64(early[len(early)-1].Time)); steps, " +
			"err := decode(entry)",
		pkg: "broker/state", test: "TestSafeTimeIsPublishedLast", wantMessage: "appends lost",
	},
	{
		invariant: set, description: "a window may end above the safe time",
		file: "source/headers.go", from: "h.Log.SafeTime().Add(-h.Guard)", to: "h.Log.SafeTime().Add(h.Guard)",
		pkg: "internal/sink", test: "TestNothingJoinsAListedWindow", wantMessage: "lost: record",
	},
	{
		invariant:   set,
		description: "a window is filled up to above the safe time between two pipeline runs",
		file:        "source/discovery.go", from: "f.fill(ctx, f.d.watermark(), true)",
		to:  "f.fill(ctx, f.d.opts.Log.SafeTime().Add(f.d.opts.Guard), true)",
		pkg: "internal/sink", test: "TestNothingJoinsAListedWindow", wantMessage: "lost: record",
	},
	{
		invariant: set, description: "a window is filled up to above the safe time by a discovery poll",
		file: "source/discovery.go", from: "watermark := safe.Add(-d.opts.Guard)",
		to:  "watermark := safe.Add(d.opts.Guard)",
		pkg: "source", test: "TestDiscovery", wantMessage: "filled with",
	},
	{
		invariant: set, description: "a window holds what is timestamped at its end, too",
		file: "broker/log.go", from: "Live(start, end)", to: "Live(start, end+1)",
		pkg: "broker", test: "TestConsecutiveWindowsListEachAppendOnce", wantMessage: "duplicated: append",
	},
	{
		invariant: set, description: "a window begins after the timestamp that the one before ended at",
		file: "broker/log.go", from: "Live(start, end)", to: "Live(start+1, end)",
		pkg: "broker", test: "TestConsecutiveWindowsListEachAppendOnce", wantMessage: "lost: append",
	},
	{
		invariant: set, description: "retention takes records out of an open window",
		file: "broker/state/retain.go", from: "p.frozen = retention.Frozen(p.sinks)", to: "p.frozen = nil",
		pkg: "broker", test: "TestEachRecordIsCommittedOrReportedLostOnce", wantMessage: "listing of open window",
	},
	{
		invariant: set, description: "what was lost before an open window grows while the window is open",
		file: "broker/state/lost.go", from: "lost.first >= l.mutableFrom && ", to: "",
		pkg: "broker", test: "TestEachRecordIsCommittedOrReportedLostOnce", wantMessage: "listing of open window",
	},
	{
		invariant: set, description: "what is lost after a window is reported in it already, and again in its own",
		file: "broker/state/reader.go", from: "l.first >= from && l.first < before", to: "l.first >= from",
		pkg: "broker", test: "TestEachRecordIsCommittedOrReportedLostOnce", wantMessage: "listing of open window",
	},
	{
		invariant: set, description: "what a sink has in the lake counts as lost when it is removed",
		file: "broker/state/remover.go", from: "h.TS < s.Position || ", to: "",
		pkg: "broker", test: "TestEachRecordIsCommittedOrReportedLostOnce", wantMessage: "but the broker reported",
	},
	{
		invariant: set, description: "what is in a window that a sink has open counts as lost to it when it is removed",
		file: "broker/state/remover.go", from: "(s.Open.From <= h.TS && h.TS < s.Open.To) {", to: "false {",
		pkg: "broker", test: "TestEachRecordIsCommittedOrReportedLostOnce", wantMessage: "but the broker reported",
	},
	{
		invariant: set, description: "a queue that is recreated replaces one whose window is open",
		file: "broker/queues.go", from: "if !exists {",
		to:  "if m, ok := r.Queue(tenant, name); ok { meta, exists = m, ok } else if !exists {",
		pkg: "broker", test: "TestEachRecordIsCommittedOrReportedLostOnce", wantMessage: "listing of open window",
	},
	{
		invariant: set, description: "retention does not wait for a sink that keeps up",
		file: "broker/state/retention/rules.go", from: "max(s.Position, overdue))", to: "max(overdue, expired))",
		pkg: "broker", test: "TestRetentionWaitsForASinkThatKeepsUp", wantMessage: "records in objects",
	},
	{
		invariant: set, description: "retention passes a sink whose queue has set no limit",
		file: "broker/state/exemptions.go", from: "q.holdLimit(retention.Unlimited)", to: "q.holdLimit(60)",
		pkg: "broker", test: "TestRetentionWaitsForASinkThatKeepsUp", wantMessage: "records in objects",
	},
	{
		invariant: set, description: "a pause lets a delete lose what the sink still owes",
		file: "internal/sinkstate/relation.go", from: "r == Mirrored || r == Paused", to: "r == Mirrored",
		pkg: "broker/state", test: "TestNoStepLosesAnOwedRecordOrEndsAProtection", wantMessage: "sink owes 1",
	},
	{
		invariant: set, description: "the delete of a paused queue drops the lost ranges of an open window",
		file: "broker/state/lost_unlisted.go", from: "!s.Open.Empty() && ", to: "false && ",
		pkg: "broker/state", test: "TestOnlyTheOpenWindowListsPartitionsOfADeletedPausedQueue",
		wantMessage: "the open window lists",
	},
	{
		invariant: set, description: "a retain command at cluster version 8 follows the rule of version 9",
		file: "broker/state/exemptions.go", from: "r.s.meta.clusterVersion < command.Version9", to: "false",
		pkg: "broker", test: "TestWhenRetentionRemovesARecordOfAQueueWithAHistory", wantMessage: "was removed before",
	},
	{
		invariant: history, description: "the exemption of a history ends beyond the commit pointer",
		file: "broker/state/exemptions.go", from: "Exemption{From: from,", to: "Exemption{From: from + 60_000_000,",
		pkg: "broker", test: "TestHistoryKeepsWhatTheLakeLacksUntilTheLimit", wantMessage: "that the lake lacks",
	},
	{
		invariant: history, description: "a long retention uses up the exemption of a history",
		file: "broker/state/exemptions.go", from: "max(rules.Seconds, rules.Completed, 0)", to: "0*rules.Seconds",
		pkg: "broker", test: "TestHistoryKeepsWhatTheLakeLacksUntilTheLimit", wantMessage: "that the lake lacks",
	},
	{
		invariant: history, description: "a retain command of an earlier build follows the new exemption",
		file: "broker/state/exemptions.go", from: "flags&command.RetainHistoryExemption != 0", to: "true",
		pkg: "broker", test: "TestWhenRetentionRemovesARecordOfAQueueWithAHistory", wantMessage: "was removed before",
	},
	{
		invariant: set, description: "entries are on the disk before the frames that they name",
		file: "broker/state/flush.go", from: "if !g.syncPending.Swap(false) {", to: "if true {",
		pkg: "broker/state", test: "TestCrashLosesNothingFlushed", wantMessage: "bytes, expected",
	},
	{
		invariant: set, description: "segment files are removed while the durable state still needs them",
		file: "broker/state/reclaim.go", from: "s.flushDB()", to: "error(nil)",
		pkg: "broker/state", test: "TestCrashDuringReclaimRecovers", wantMessage: "bytes, expected",
	},
	{
		invariant: set, description: "a segment is removed that recovery still needs to read",
		file: "broker/state/reclaim.go", from: "last >= q.heads.removed || ", to: "",
		pkg: "broker/state", test: "TestCrashDuringReclaimRecovers", wantMessage: "readers see something else",
	},
	{
		invariant: set, description: "the position is read back from the pointer in milliseconds",
		file: "stages/sinkapi/entries.go", from: "p.End, err = record.ParseISO(iso)",
		to:  "p.End, err = record.ParseISO(iso); p.End = p.End / 1000 * 1000",
		pkg: "broker", test: "TestConsecutiveWindowsListEachAppendOnce", wantMessage: "duplicated: append",
	},
	{
		invariant:   set,
		description: "a window can be listed although it is committed: a late owner lists nothing and puts that",
		file:        "broker/window.go", from: "case pointer.K+1 != k:", to: "case pointer.K > k:",
		pkg: "broker", test: "TestConsecutiveWindowsListEachAppendOnce", wantMessage: "a stale owner would overwrite",
	},
	{
		invariant: set, description: "where a queue starts is decided again by the next process",
		file: "commit/ledger.go", from: "if r.targets[startEntry].Version == 0 {",
		to:  "if r.targets[pointerEntry].Version == 0 {",
		pkg: "internal/sink", test: "TestStartIsDecidedOnce", wantMessage: "lost: record",
	},
	{
		invariant: fence, description: "a node with the sink's previous lake can still commit",
		file: "broker/kv.go", from: "if s.fence != nil {", to: "if s.fence != nil && false {",
		pkg: "broker", test: "TestCorrectionBeforeTheFirstCommitKeepsStartAndLosses", wantMessage: "has changed",
	},
	{
		invariant: set, description: "an open intent is not redone; its window is cut again, with another end",
		file: "commit/ledger.go", from: "if in.K == l.pointer.K+1 {", to: "if in.K == l.pointer.K+2 {",
		pkg: "internal/sink", test: "TestRedoKeepsTheIntent", wantMessage: "is in no manifest",
	},
	{
		invariant: set, description: "bytes that were encoded ahead are sent although the listing has changed",
		file: "commit/intentstage.go", from: "listing.Digest() != previewed",
		to:  "listing.Digest() != previewed && false",
		pkg: "internal/sink", test: "TestBytesEncodedAheadAreDiscardedIfTheListingChanges", wantMessage: "are mirrored",
	},
	{
		invariant: set, description: "a window that was encoded ahead is sent before its intent",
		file: "upload/window.go", from: "obj := w.obj\n\tif err := w.job.WaitConfirmed(ctx);",
		to:  "obj := w.obj; if err := ctx.Err();",
		pkg: "internal/sink", test: "TestWindowEncodedAheadWaitsForItsIntent", wantMessage: "before its intent",
	},
	{
		invariant: set, description: "an upload that began ahead is completed without waiting for the confirmation",
		file: "upload/window.go", from: "obj := w.obj\n\tif err := w.job.WaitConfirmed(ctx); err != nil {",
		to:  "obj := w.obj; if obj.upload != nil {} else if err := w.job.WaitConfirmed(ctx); err != nil {",
		pkg: "internal/sink", test: "TestEarlyPartsAreCompletedOnlyAfterTheIntent", wantMessage: "before its intent",
	},
	{
		invariant: set, description: "an upload is completed as soon as its last part is sent",
		file: "upload/s3client/upload.go", from: "case <-r.mayComplete:", to: "default:",
		pkg: "internal/sink", test: "TestEarlyPartsAreCompletedOnlyAfterTheIntent", wantMessage: "before its intent",
	},
	{
		invariant: copies, description: "a listing ends at an empty page, so a wiped broker misses the old lake",
		file: "upload/s3client/list.go", from: "if isLastPage(page) {",
		to:  "if len(entries) == 0 || isLastPage(page) {",
		pkg: "internal/sink", test: "TestOldLakeIsFoundBehindEmptyPage", wantMessage: "written into the old lake",
	},
	{
		invariant: set, description: "a read that comes up short is taken for the whole window",
		file: "encode/rows/scan.go", from: "if err == nil && next != len(appends) {", to: "if false {",
		also: &mutation{file: "encode/rows/pump.go", from: "written != listed {", to: "written > listed {"},
		pkg:  "internal/sink", test: "TestShortReadFailsTheWindow", wantMessage: "lost: record",
	},
	{
		invariant: bytes, description: "the number of cores decides how zstd compresses",
		file: "encode/codec/zstd.go", from: "zstd.WithEncoderConcurrency(concurrency),", to: "",
		pkg: "internal/sink", test: "TestRedoIsTheSameOnAnyNode", wantMessage: "was put with 2 contents",
	},
	{
		invariant:   bytes,
		description: "the encoder's concurrency is 1: quietly another stream under the same encoder id",
		file:        "encode/codec/zstd.go", from: "concurrency := max(2, workers)",
		to:  "concurrency := max(1, workers)",
		pkg: "encode", test: "TestOutputMatchesGoldenBytes", wantMessage: "changed bytes need a new Encoder()",
	},
	{
		invariant: bytes, description: "a redo uses the current settings",
		file: "commit/intentstage.go", from: "job.Intent = begun",
		to: "job.Intent = begun; job.Intent.Compression, job.Intent.Align = s.opts.Output.Compression, " +
			"s.opts.Output.Align",
		pkg: "internal/sink", test: "TestRedoKeepsTheIntent", wantMessage: "duplicated: record",
	},
	{
		invariant: bytes, description: "the manifest's time is that of the redo",
		file: "commit/intentstage.go", from: "job.Intent = begun",
		to:  "job.Intent = begun; job.Intent.At = record.MicrosOf(s.ledger.store().Now()).ISO()",
		pkg: "internal/sink", test: "TestRedoIsTheSameOnAnyNode",
		wantMessage: "0000000001.json was put with 2 contents",
	},
	{
		invariant: bytes, description: "another encoder uploads at once, while a PUT of the first one may still land",
		file: "commit/intentstage.go", from: "return s.waitNotBefore(ctx, w, job.Intent.NotBefore)", to: "return nil",
		pkg: "internal/sink", test: "TestLatePutOfAnotherEncoder", wantMessage: "its manifest says sha256",
	},
	{
		invariant: bytes, description: "appends are not sorted: the encoder rejects them, and the queue stalls",
		file: "window/sort.go", from: "\tpermute(l.Appends, place)\n", to: "\t_ = place\n",
		pkg: "internal/sink", test: "TestNothingJoinsAListedWindow", wantMessage: "lost: record",
	},
	{
		invariant: fence, description: "the pointer's batch is not fenced",
		file: "commit/ledger.go", from: "fence, err := l.lease.fence()",
		to:  "fence, err := l.lease.fence(); fence.Required = t != pointerEntry",
		pkg: "internal/sink", test: "TestLatePointerOfAnOldOwner", wantMessage: "its manifest says sha256",
	},
	{
		invariant: fence, description: "the intent's batch is not fenced",
		file: "commit/ledger.go", from: "fence, err := l.lease.fence()",
		to:  "fence, err := l.lease.fence(); fence.Required = t != intentEntry",
		pkg: "internal/sink", test: "TestLateIntentOfAnOldOwner", wantMessage: "node-1 moved the intent",
	},
	{
		invariant: fence, description: "the fence does not ask for the version that this node wrote",
		file: "commit/lease.go", from: "Expect:   &version,\n\t\tRequired: true,",
		to:  "Required: version > 0,",
		pkg: "internal/sink", test: "TestLatePointerOfAnOldOwner", wantMessage: "its manifest says sha256",
	},
	{
		invariant: fence, description: "the target entry is written whatever it holds",
		file: "commit/ledger.go", from: "Forever: true, Expect: &version, Required: true}",
		to:  "Forever: true, Required: version < 1<<63}",
		pkg: "commit", test: "TestDelayedIntentIsNotOverwritten", wantMessage: "was overwritten",
	},
	{
		invariant: leadership, description: "a leader that cannot transfer its leadership keeps it",
		file: "broker/raftnode/giveway.go", from: "n.giveWay.silentTerm.Store(term)", to: "_ = term",
		pkg: "broker/raftnode", test: "TestNodeThatLosesLargePacketsStallsNobody", wantMessage: "no push has succeeded",
	},
	{
		invariant: leadership, description: "a leader gives way although the others are no working majority",
		file: "broker/raftnode/links.go", from: "&& votes >= quorum", to: "&& votes > 0*quorum",
		pkg: "broker/raftnode", test: "TestLeaderStaysIfTheOthersWouldDoNoBetter", wantMessage: "lost the leadership",
	},
	{
		invariant: leadership, description: "a node that gave way stays out of elections although nobody leads",
		file: "broker/raftnode/giveway.go", from: " && g.leaderlessFor < maxLeaderlessRounds", to: "",
		pkg: "broker/raftnode", test: "TestLeaderThatGaveWayReturnsIfNobodyIsElected", wantMessage: "still Candidate",
	},
	{
		invariant: fence, description: "an unknown outcome counts as success",
		file: "commit/ledger.go", from: "applied, readErr := l.readBack(ctx, t, value)",
		to:  "applied, readErr := true, error(nil)",
		pkg: "internal/sink", test: "TestPointerWithUnknownOutcomeIsReadBack", wantMessage: "duplicated: record",
	},
	{
		invariant: fence, description: "a node that cannot refresh its lease continues sending for an hour",
		file: "commit/lease.go", from: "if d := sent.Add(l.ttl()); d.After(l.deadline) {",
		to:  "if d := sent.Add(l.ttl() + time.Hour); d.After(l.deadline) {",
		pkg: "internal/sink", test: "TestNothingIsSentAfterTheDeadline", wantMessage: "requests before the deadline",
	},
	{
		invariant: pointer, description: "the pointer moves although the manifest is not there",
		file: "upload/window.go", from: "if err := w.manifestWriter.finish(ctx, w.manifest); err != nil {",
		to:  "if err := w.manifestWriter.finish(ctx, w.manifest); err != nil && false {",
		pkg: "internal/sink", test: "TestPointerWaitsForTheManifest", wantMessage: "is committed and its manifest",
	},
	{
		invariant: pointer, description: "an object that fails while its window checks for free memory counts as sent",
		file: "upload/requestgroup.go",
		from: "g.mu.Lock()\n\t\tok := g.held == 0 || ready(g.held)\n\t\tg.mu.Unlock()\n\n\t\tif g.ctx.Err() != nil {",
		to: "failed := g.ctx.Err() != nil; g.mu.Lock(); ok := g.held == 0 || ready(g.held); g.mu.Unlock(); " +
			"if failed {",
		pkg: "upload", test: "TestFailureDuringWaitIsReported", wantMessage: "<nil>",
	},
	{
		invariant: pointer, description: "any manifest under the key counts as a finished upload of this intent",
		file: "upload/find.go", from: "(m == nil || m.hasExtraText || !m.matchesIntent(id, in)) {",
		to:  "m == nil {",
		pkg: "internal/sink", test: "TestForeignManifestIsNotTaken", wantMessage: "its manifest says sha256",
	},
	{
		invariant: pointer, description: "only the hash of what is sent in one PUT is in the manifest",
		file: "upload/objectwriter.go", from: "return hex.EncodeToString(w.sha.Sum(nil))",
		to:  "if w.upload != nil { w.sha.Reset() }; return hex.EncodeToString(w.sha.Sum(nil))",
		pkg: "internal/sink", test: "TestManifestHasTheHashOfTheObject", wantMessage: "its manifest says sha256",
	},
}
