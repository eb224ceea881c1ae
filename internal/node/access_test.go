package node

import (
	"cmp"
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/golang-jwt/jwt/v5"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"queen/broker/api"
	"queen/internal/testutil/rounds"
)

// accessRules follows docs/security.md, not the code. Each line has an access level, what a token with the
// claim queues may do, and requests. Such a token may use its "own" queues, is allowed "always", or
// "never". A route without a leading slash is below /api/v1/.
const accessRules = `
public always: GET /, GET /console/:file, GET /health, GET /livez
public always: ApiVersions, SASLHandshake, SASLAuthenticate, FindCoordinator, ConsumerGroupHeartbeat
public always: ShareGroupHeartbeat, DescribeACLs, CreateACLs, DeleteACLs
metrics never: GET /metrics, GET /metrics/prometheus
read-or-write own: Metadata
write-only own: POST push, POST timers, Produce
write-only always: InitProducerID
read-only own: POST fetch, POST fetch/offsets, POST partitions/changed, GET resources/queues/:queue
read-only own: GET timers/:queue, GET timers/:queue/*key, Fetch, ListOffsets, OffsetFetch
read-only own: GET dlq, GET resources/queues/:queue/depth, GET resources/partitions, GET status/queues/:queue
read-only own: GET sinks/completeness
read-only always: GET resources/queues, GET status/queues
read-only never: GET messages, GET messages/:partitionId/:transactionId, GET kv/:ns/*key
read-only never: GET consumer-groups, GET consumer-groups/lagging
read-only always: GET consumer-groups/:group
read-only never: GET resources/overview, GET resources/namespaces, GET resources/tasks
read-only never: GET /status, GET status, GET sinks, GET sinks/fill, GET sinks/erase
read-only never: DescribeGroups, ListGroups, DescribeConfigs
read-only always: GET /iceberg/v1/config, GET /iceberg/v1/namespaces, GET /iceberg/v1/namespaces/:namespace
read-only always: GET /iceberg/v1/namespaces/:namespace/tables, GET /iceberg/v1/namespaces/:namespace/tables/:table
read-only never: GET console/overview, GET console/queues, GET console/queue, GET console/group
read-only never: GET console/history, GET console/windows, GET console/window, GET console/messages
consume own: GET pop/queue/:queue, GET pop/queue/:queue/partition/:partition, POST ack, POST ack/batch
consume own: POST lease/:leaseId/extend, OffsetCommit, LeaveGroup
consume always: GET pop, JoinGroup, SyncGroup, Heartbeat
read-write own: POST transaction, DELETE timers/:queue/*key
read-write never: POST configure, POST locks, POST kv, PUT kv/:ns/*key, DELETE kv/:ns/*key, POST sinks/flush
read-write never: DELETE messages/:partitionId/:transactionId, POST messages/:partitionId/:transactionId/retry
read-write never: POST consumer-groups/:group/subscription, POST consumer-groups/:group/queues/:queue/seek
read-write never: POST consumer-groups/:group/queues/:queue/partitions/:partition/seek, POST dlq/:id/replay
read-write never: POST unknown, CreateTopics, CreatePartitions, AlterConfigs, IncrementalAlterConfigs
admin never: DELETE resources/queues/:queue, DELETE dlq, DeleteTopics, DeleteGroups, OffsetDelete
admin never: POST sinks/exclude, DELETE consumer-groups/:group, DELETE consumer-groups/:group/queues/:queue
admin never: POST sinks/fill, POST sinks/erase, GET system/backup, POST system/recovery/confirm, POST system/give-up
admin never: GET system/raft/membership, POST system/raft/membership/learners, POST system/raft/membership/promote
admin never: PUT system/raft/membership/voters, DELETE system/raft/membership/members/:id
admin never: POST system/s3/resume, POST system/s3/unregister, POST system/s3/acknowledge, POST system/s3/move
admin never: POST system/s3/remirror, POST system/s3/iceberg/drop
admin never: PUT system/s3/fetch-concurrency, DELETE system/s3/fetch-concurrency
`

// levelsOfRoles has the levels of accessRules that each role grants.
var levelsOfRoles = map[string]string{
	"public":     "public", // is not a role
	"metrics":    "public metrics",
	"write-only": "public read-or-write write-only",
	"read-only":  "public read-or-write metrics read-only",
	"consume":    "public read-or-write metrics read-only consume",
	"read-write": "public read-or-write metrics read-only consume write-only read-write",
	"admin":      "public read-or-write metrics read-only consume write-only read-write admin",
}

// isAllowed looks a request up in accessRules. The request names a queue, and the token has the claim
// queues unless that is "spare".
func isAllowed(t *testing.T, request, role, queue string) bool {
	for line := range strings.SplitSeq(accessRules, "\n") {
		rule, requests, _ := strings.Cut(line, ": ")
		level, limited, _ := strings.Cut(rule, " ")
		if slices.Contains(strings.Split(requests, ", "), strings.Replace(request, "/api/v1/", "", 1)) {
			inClaim := queue == "spare" || limited == "always" || limited == queue
			return inClaim && slices.Contains(strings.Fields(levelsOfRoles[role]), level)
		}
	}
	t.Fatalf("accessRules lacks %s", request)
	return false
}

func limitedToken(t *testing.T, role string) string {
	claims := jwt.MapClaims{"role": role, "sub": "me", "queues": []string{"o*", "!other"}}
	return signJWT(t, jwt.SigningMethodHS256, []byte(jwtSecret), claims)
}

// accessBodies has the requests that name a queue outside their path, in each possible way.
var accessBodies = map[string][]string{
	"push":               {`{"items":[{"queue":"own","payload":1},{"queue":":queue","payload":1}]}`},
	"fetch":              {`{"entries":[{"queue":"own"},{"queue":":queue"}]}`},
	"fetch/offsets":      {`{"entries":[{"queue":":queue","timestamp":0}]}`},
	"partitions/changed": {`{"entries":[{"queue":"own"},{"queue":":queue"}]}`},
	"ack":                {`{` + accessAck + `}`},
	"ack/batch":          {`{"acknowledgments":[{` + accessAck + `}]}`},
	"timers":             {`{"operations":[{"op":"schedule",` + accessTimer + `}]}`},
	"transaction": {
		`{"operations":[{"type":"push","queue":":queue","payload":1}]}`,
		`{"operations":[{"type":"push","items":[{"queue":":queue","payload":1}]}]}`,
		`{"operations":[{"type":"ack",` + accessAck + `}]}`,
		`{"operations":[{"type":"push","queue":"own","payload":1}],"requiredLeases":[":leaseId"]}`,
		`{"timers":[{"op":"schedule",` + accessTimer + `}]}`,
		`{"timers":[{"op":"cancel",` + accessTimer + `}]}`,
	},
}

// queueInQuery has the requests that name a queue in a query parameter.
var queueInQuery = []string{"GET /api/v1/dlq", "GET /api/v1/resources/partitions", "GET /api/v1/sinks/completeness"}

const (
	accessAck   = `"partitionId":":partitionId","transactionId":"1"`
	accessTimer = `"queue":":queue","timerKey":"k","delayMs":1000000000,"payload":"MQ=="`
)

// kafkaRequestFor returns a request about a topic, or about the group of the same name.
func kafkaRequestFor(t *testing.T, kind kmsg.ApiVersionsResponseApiKey, topic string) kmsg.Request {
	fields := `"Topics":[{"Topic":"T","Partitions":[{}]}]`
	switch kmsg.Key(kind.ApiKey) {
	case kmsg.Produce:
		return produceRequest(topic, 0, encodeBatch(plainBatch("a")))
	case kmsg.JoinGroup: // see TestLimitedTokenCannotDisturbOtherKafkaGroups for new members
		return joinRequest(topic, "member")
	case kmsg.OffsetFetch:
		fields = `"Topics":[{"Topic":"T","Partitions":[0]}]`
	case kmsg.DescribeGroups, kmsg.DeleteGroups:
		fields = `"Groups":["T"]`
	case kmsg.ConsumerGroupHeartbeat, kmsg.ShareGroupHeartbeat, kmsg.DeleteTopics:
		fields = `"TopicNames":["T"]`
	}

	request := kmsg.RequestForKey(kind.ApiKey)
	request.SetVersion(kind.MaxVersion)
	fields += `,"Group":"T","Generation":-1,"Members":[{}],"Resources":[{"ResourceType":"TOPIC","ResourceName":"T"}]`
	if err := json.Unmarshal([]byte("{"+strings.ReplaceAll(fields, `"T"`, `"`+topic+`"`)+"}"), request); err != nil {
		t.Fatal(err)
	}
	return request
}

func TestEveryRequestKeepsToRolesAndQueues(t *testing.T) {
	t.Parallel()
	n := openSecureNode(t, kafkaOn, "JWT_SKIP_PATHS=/")
	admin, kafkaAdmin := withRole(t, n, "admin"), loginKafka(t, n, roleToken(t, "admin"))
	kinds := kafkaAdmin.roundTrip(&kmsg.ApiVersionsRequest{}).(*kmsg.ApiVersionsResponse).ApiKeys
	kafkaDenial := regexp.MustCompile(`ErrorCode:(29|30|31)\b`) // of a topic, a group or the cluster

	for _, queue := range []string{"own", "other", "spare"} {
		admin.expect(t, 201, "POST", "/api/v1/push",
			`{"items":[{"queue":"`+queue+`","partition":"0","transactionId":"1","payload":1}]}`)
		kafkaAdmin.expect("commit", kafkaAdmin.commit(queue, queue, 1), "ok")
		var pop struct{ PartitionID, LeaseID string }
		text := admin.expect(t, 200, "GET", "/api/v1/pop/queue/"+queue+"?leaseSeconds=3600", "")
		if err := json.Unmarshal([]byte(text), &pop); err != nil {
			t.Fatal(err)
		}
		fill := strings.NewReplacer(":queue", queue, ":partitionId", pop.PartitionID, ":leaseId", pop.LeaseID).Replace

		for role := range levelsOfRoles {
			token := limitedToken(t, role)
			if queue == "spare" {
				token = roleToken(t, role)
			}
			check := func(request string, denied bool, details string) {
				if denied == isAllowed(t, request, role, queue) {
					t.Errorf("%s as %s in queue %s: %.400s", request, role, queue, details)
				}
			}

			client := identity{url: n.URL()}.with("Authorization: " + token)
			for _, route := range append(Routes(), api.Route{Method: "POST", Pattern: "/api/v1/unknown"}) {
				bodies := accessBodies[strings.TrimPrefix(route.Pattern, "/api/v1/")]
				if bodies == nil {
					bodies = []string{""}
				}
				target := route.Pattern
				if slices.Contains(queueInQuery, route.Method+" "+target) {
					target += "?queue=:queue"
				}
				for _, body := range bodies {
					status, text := client.send(t, route.Method, fill(target), fill(body))
					check(route.Method+" "+route.Pattern, status == 403, body+text)
				}
			}

			for _, kind := range kinds {
				c := loginKafka(t, n, token).identify("librdkafka")
				text := fmt.Sprintf("%+v", c.roundTrip(kafkaRequestFor(t, kind, queue)))
				check(kmsg.NameForKey(kind.ApiKey), kafkaDenial.MatchString(text), text)
				c.Close()
			}
		}
	}

	kafkaAdmin.expect("the other queue", kafkaAdmin.fetch("other", 0)+" "+kafkaAdmin.committed("other"), "1 other/0:1")
}

func TestLimitedTokenSeesOnlyItsQueues(t *testing.T) {
	t.Parallel()
	n := openSecureNode(t, kafkaOn, "JWT_SKIP_PATHS=/metrics/prometheus")
	admin, kafkaAdmin := withRole(t, n, "admin"), loginKafka(t, n, roleToken(t, "admin"))
	for _, queue := range []string{"other", "own"} {
		admin.expect(t, 200, "POST", "/api/v1/configure", `{"queue":"`+queue+`","namespace":"shop"}`)
		kafkaAdmin.produce(queue, plainBatch("a"))
		kafkaAdmin.commit("g", queue, 1)
	}

	c := loginKafka(t, n, limitedToken(t, "admin"))
	c.expect("a new topic", c.partitions("new", true)+" "+kafkaAdmin.topics(), topicDenied+" other:1 own:1")
	c.expect("lists", c.topics()+" "+c.committed("g"), "own:1 own/0:1")

	limited := identity{url: n.URL()}.with("Authorization: " + limitedToken(t, "admin"))
	limited.expect(t, 403, "POST", "/api/v1/transaction", `{"kv":[{"op":"get","ns":"n","key":"k"}]}`)
	seen := limited.expect(t, 200, "GET", "/api/v1/pop?namespace=shop", "") +
		limited.expect(t, 200, "GET", "/api/v1/consumer-groups/g", "") +
		limited.expect(t, 204, "GET", "/api/v1/pop?namespace=shop", "") +
		limited.expect(t, 200, "GET", "/metrics/prometheus", "")
	metrics := withRole(t, n, "metrics").expect(t, 200, "GET", "/metrics/prometheus", "")
	if strings.Contains(seen, `"other"`) || !strings.Contains(metrics, `"other"`) {
		t.Errorf("the limited token sees\n%s\nand the role metrics\n%s", seen, metrics)
	}
}

// addDeadLetter pushes a message to a queue, and gives it up.
func addDeadLetter(t *testing.T, admin identity, queue string) {
	admin.expect(t, 201, "POST", "/api/v1/push", `{"items":[{"queue":"`+queue+`","payload":1}]}`)
	var pop struct {
		Messages []struct{ PartitionID, TransactionID, LeaseID string }
	}
	if err := json.Unmarshal([]byte(admin.expect(t, 200, "GET", "/api/v1/pop/queue/"+queue, "")), &pop); err != nil {
		t.Fatal(err)
	}
	m := pop.Messages[0]
	admin.expect(t, 200, "POST", "/api/v1/ack", fmt.Sprintf(
		`{"partitionId":%q,"transactionId":%q,"leaseId":%q,"status":"dlq"}`, m.PartitionID, m.TransactionID, m.LeaseID))
}

func TestLimitedTokenReadsDepthDeadLettersAndCompleteness(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	n, _, _ := openCatalog(t)
	admin := withRole(t, n, "admin")
	limited := identity{url: n.URL()}.with("Authorization: " + limitedToken(t, "read-only"))
	noQueues := signJWT(t, jwt.SigningMethodHS256, []byte(jwtSecret),
		jwt.MapClaims{"role": "read-only", "queues": []string{}})
	withoutQueues := identity{url: n.URL()}.with("Authorization: " + noQueues)
	for _, queue := range []string{"other", "own", "other", "own", "other"} {
		addDeadLetter(t, admin, queue)
	}

	for _, path := range []string{
		"dlq", "resources/queues", "resources/queues?stats=lanes", "status/queues", "resources/partitions",
		"sinks/completeness",
	} {
		get := func(caller identity) string { return caller.expect(t, 200, "GET", "/api/v1/"+path, "") }
		all, own, none := get(admin), get(limited), get(withoutQueues)
		if !strings.Contains(all, `"other"`) || strings.Contains(own, `"other"`) || !strings.Contains(own, `"own"`) ||
			strings.Contains(none, `"queue"`) {
			t.Errorf("%s: all queues:\n%s\nlimited:\n%s\nno queues:\n%s", path, all, own, none)
		}
	}

	// Neither the total nor the cursor may count the dead letters of the other queue.
	for _, query := range []string{"limit=1", "limit=2", "offset=1", "offset=2"} {
		got := limited.expect(t, 200, "GET", "/api/v1/dlq?"+query, "")
		if want := admin.expect(t, 200, "GET", "/api/v1/dlq?queue=own&"+query, ""); got != want {
			t.Errorf("%s: got %s, want %s", query, got, want)
		}
	}
	var other struct{ Next string }
	page := admin.expect(t, 200, "GET", "/api/v1/dlq?queue=other&limit=1", "")
	if err := json.Unmarshal([]byte(page), &other); err != nil {
		t.Fatal(err)
	}
	byID := limited.expect(t, 200, "GET", "/api/v1/dlq?id="+other.Next, "")
	if want := withoutQueues.expect(t, 200, "GET", "/api/v1/dlq", ""); byID != want {
		t.Errorf("the ID of another queue's dead letter: got %s, want %s", byID, want)
	}

	for _, path := range []string{
		"dlq?queue=%s", "resources/queues/%s/depth", "status/queues/%s", "resources/partitions?queue=%s",
		"sinks/completeness?queue=%s",
	} {
		get := func(status int, queue string) string {
			text := limited.expect(t, status, "GET", "/api/v1/"+fmt.Sprintf(path, queue), "")
			return strings.ReplaceAll(text, queue, "Q")
		}
		get(200, "own")
		if existing, missing := get(403, "other"), get(403, "missing"); existing != missing {
			t.Errorf("%s shows that a queue exists: %s, against %s", path, existing, missing)
		}
	}
}

func TestLimitedTokenCannotDisturbOtherKafkaGroups(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	n := openSecureNode(t, kafkaOn)
	admin, c := loginKafka(t, n, roleToken(t, "admin")), loginKafka(t, n, limitedToken(t, "consume"))
	admin.mustCreate("other", 1)
	produceRecords(t, newKafkaClient(t, n, withPassword(limitedToken(t, "write-only"))), "own", kgo.StringRecord("a"))

	admin.commit("stopped", "other", 1)
	c.expect("join a group with other offsets", c.join(joinRequest("stopped", "")), groupDenied)
	c.expect("add a topic to it", c.commit("stopped", "own", 1), groupDenied)

	leader := c.join(joinRequest("running", ""))
	running := joinRequest("running", "")
	running.Protocols[0].Metadata = (&kmsg.ConsumerMemberMetadata{Topics: []string{"own", "other"}}).AppendTo(nil)
	c.expect("subscribe to another topic", c.join(running), groupDenied)
	again := joinRequest("running", leader)
	again.Protocols = append(again.Protocols, running.Protocols...)
	c.expect("do so later, in a second protocol", c.join(again), groupDenied)
	admin.send(running)
	waitUntil(t, "the second member waits", func() bool {
		beat := c.roundTrip(&kmsg.HeartbeatRequest{Group: "running", MemberID: leader, Generation: 1})
		return beat.(*kmsg.HeartbeatResponse).ErrorCode != 0
	})
	c.expect("join a group with another subscription", c.join(joinRequest("running", "")), groupDenied)
	c.expect("go on leading it", c.sync("running", leader, 1, ""), "UNKNOWN_MEMBER_ID")
	admin.receive(running)
	admin.expect("the group", admin.describeGroup("running"), "CompletingRebalance 1")

	member := newKafkaClient(t, n, withPassword(limitedToken(t, "consume")),
		kgo.ConsumerGroup("mine"), kgo.ConsumeTopics("own"))
	ctx := kafkaContext(t)
	if err := cmp.Or(member.PollFetches(ctx).Err(), member.CommitUncommittedOffsets(ctx)); err != nil {
		t.Fatal(err)
	}
	c.expect("its own group", c.committed("mine"), "own/0:1")
}
