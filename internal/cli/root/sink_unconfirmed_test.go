package root_test

import (
	"encoding/json"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"queen/internal/cli"
	"queen/internal/console"
	"queen/internal/health"
	"queen/internal/testutil/clitest"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
)

// followTakeoverAdvice runs the commands of a tenant's problem sink_unconfirmed, in their order. users must stay out
// of the bucket, and cards is encrypted. owner has the tenant's API key.
func followTakeoverAdvice(operator, owner clitest.Shell, tenant string) {
	t := operator.T
	t.Helper()
	var overview console.Overview
	stdout, _ := operator.Run(cli.ExitFailed, "", "status --json")
	if err := json.Unmarshal([]byte(stdout), &overview); err != nil {
		t.Fatal(err)
	}
	i := slices.IndexFunc(overview.Problems, func(p health.Problem) bool {
		return p.Cause == "sink_unconfirmed" && p.Tenant.String() == tenant
	})
	if i < 0 {
		t.Fatalf("the sink of %s is not unconfirmed: %s", tenant, stdout)
	}

	for _, match := range regexp.MustCompile("`queen ([^`]+)`").FindAllStringSubmatch(overview.Problems[i].Advice, -1) {
		switch command := match[1]; {
		case strings.HasPrefix(command, "cluster confirm"):
			operator.Expect(cli.ExitOK, command, "confirmed:", `queue "orders": resumed after`)
		case strings.Contains(command, "encryptionEnabled"):
			owner.Expect(cli.ExitOK, strings.Replace(command, "QUEUE", "cards", 1))
		default:
			owner.Expect(cli.ExitOK, strings.Replace(command, "QUEUE", "users", 1))
		}
	}
}

// addMirroredTenant adds a tenant that mirrors all queues to a bucket, and returns a shell with its API key.
func addMirroredTenant(proxy clitest.Shell, bucket []string, name, uuid string) clitest.Shell {
	endpoint := clitest.Between(strings.Join(bucket, " "), "QUEEN_S3_ENDPOINT=", " ")
	key, _ := proxy.Run(cli.ExitOK, "", "tenant provision "+name+" --uuid "+uuid)
	proxy.Run(cli.ExitOK, "hunter2", "tenant sink set "+name+" --secret-key-file - endpoint="+endpoint+
		" region=us-east-1 pathStyle=true bucket=lake queues=* accessKey=key maxWindowMs=100")
	return proxy.With("QUEEN_TOKEN=" + key)
}

func TestConfirmedRosterDoesNotConfirmATenantsSink(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	const acme = "00000000-0000-0000-0000-00000000aaaa"
	l := clitest.StartLake(t)
	l.Expect(cli.ExitOK, "queue create orders sinkHistoryDays=30")
	waitForRoster(l, `"orders"`)
	_ = l.Broker.Process.Kill()
	l.Broker.Wait(t)
	setRosterAge(l, time.Hour)
	proxy, _ := startProxyAndBroker(t, "QUEEN_S3_SAFE_GUARD_MS=0")
	pushWindow(clitest.Lake{Shell: addMirroredTenant(proxy, l.Bucket, "acme", acme)}, "1", "orders")

	proxy, operator := startProxyAndBroker(t, l.Bucket...)
	operator.Expect(cli.ExitOK, confirmStopped)
	owner := addMirroredTenant(proxy, l.Bucket, "acme", acme)
	owner.Run(cli.ExitOK, "2", "push users")
	owner.WaitFor("status", "A new sink has found data in its lake")
}

func TestAdviceAfterTheLossOfAllDisksKeepsAnExcludedQueueOutOfEachLake(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	const acme, fresh = "00000000-0000-0000-0000-00000000aaaa", "00000000-0000-0000-0000-00000000bbbb"
	main := record.DefaultTenant.String()
	store, bucket := clitest.StartBucket(t)
	addTenant := func(proxy clitest.Shell, name, uuid string) clitest.Shell {
		return addMirroredTenant(proxy, bucket, name, uuid)
	}
	push := func(sh clitest.Shell, payload string) {
		for _, queue := range []string{"users", "orders", "cards"} {
			sh.Run(cli.ExitOK, payload, "push "+queue)
		}
	}

	proxy, operator := startProxyAndBroker(t, bucket...)
	for _, sh := range []clitest.Shell{operator, addTenant(proxy, "acme", acme)} {
		sh.Expect(cli.ExitOK, "queue create users sinkEnabled=false")
		sh.Expect(cli.ExitOK, "queue create cards encryptionEnabled=true")
		push(sh, "1")
		sh.Expect(cli.ExitOK, "sink flush")
	}

	// The first broker gets no further request. Its successor has no disk of it, and the clients go on.
	proxy, operator = startProxyAndBroker(t, bucket...)
	owners := map[string]clitest.Shell{main: operator, acme: addTenant(proxy, "acme", acme)}
	for _, sh := range owners {
		push(sh, "2")
		sh.WaitFor("status", "A new sink has found data in its lake")
	}
	healthy := addTenant(proxy, "fresh", fresh)
	pushWindow(clitest.Lake{Shell: healthy}, "1", "orders")
	operator.Expect(cli.ExitFailed, confirmStopped+" --tenant "+fresh, "nothing was changed")

	for _, tenant := range []string{main, acme} {
		owner := owners[tenant]
		owner.Expect(cli.ExitFailed, "sink flush", "the sink is unconfirmed") // also after the other sink's advice
		followTakeoverAdvice(operator, owner, tenant)
		push(owner, "3")
		owner.Expect(cli.ExitOK, "sink flush")

		for _, queue := range []string{"orders", "cards"} {
			lines, _ := operator.With(bucket...).Run(cli.ExitOK, "",
				"lake cat s3://lake/queen --tenant "+tenant+" --queue "+queue)
			payloads := regexp.MustCompile(`"payload":\d`).FindAllString(lines, -1)
			if got := strings.Join(payloads, " "); got != `"payload":1 "payload":2 "payload":3` {
				t.Errorf("the lake of %s has these records of %s:\n%s", tenant, queue, lines)
			}
		}
	}

	operator.WaitFor("status", "Healthy")
	if i := slices.IndexFunc(store.Keys(), func(key string) bool { return strings.Contains(key, "users") }); i >= 0 {
		t.Errorf("the bucket has %s", store.Keys()[i])
	}
}
