package deploy

import (
	"fmt"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"queen/test/harness"
)

// gcPolicy has the permissions that docs/deploy.md names. Its argument is the bucket.
const gcPolicy = `{"Version":"2012-10-17","Statement":[
	{"Effect":"Allow","Action":"s3:ListBucket","Resource":"arn:aws:s3:::%[1]s"},
	{"Effect":"Allow","Action":["s3:GetObject","s3:DeleteObject"],
	 "Resource":"arn:aws:s3:::%[1]s/prod/_queen/iceberg/*"}]}`

// gcJob returns the arguments and the environment of the chart's job. A directory with the keys stands in
// for the Secret queen-gc.
func gcJob(t *testing.T, keys harness.Env, values ...string) ([]string, harness.Env) {
	var pod struct {
		Spec struct {
			Containers []struct {
				Args   []string
				Env    []struct{ Name, Value string }
				Mounts []map[string]string `yaml:"volumeMounts"`
			}
			Volumes []struct {
				Name   string
				Secret map[string]string
			}
		}
	}
	check(t, render(t, "CronJob", values...)[0].Spec.JobTemplate.Spec.Template.Decode(&pod))
	container, volume := pod.Spec.Containers[0], pod.Spec.Volumes[0]
	if volume.Secret["secretName"] != "queen-gc" || container.Mounts[0]["name"] != volume.Name {
		t.Fatalf("the job does not mount the Secret queen-gc: %+v", pod)
	}

	dir := t.TempDir()
	writeFile(t, dir, "access-key", keys["QUEEN_S3_ACCESS_KEY"])
	writeFile(t, dir, "secret-key", keys["QUEEN_S3_SECRET_KEY"])
	env := harness.Env{}
	for _, variable := range container.Env {
		env[variable.Name] = strings.Replace(variable.Value, container.Mounts[0]["mountPath"], dir, 1)
	}
	return container.Args, env
}

func TestScheduledGCRemovesSupersededMetadata(t *testing.T) {
	needTools(t)
	bins, err := harness.Build()
	check(t, err)
	queen := func(env harness.Env, args ...string) string {
		cmd := exec.Command(bins.Queen, args...)
		cmd.Env = env.List()
		return output(t, cmd)
	}

	store := harness.StartStore(t, "minio")
	bucket := store.NewBucket(t)
	sink := harness.SinkEnv(bucket.URL, bucket.Name).With("QUEEN_S3_PREFIX", "prod", "QUEEN_S3_QUEUES", "orders",
		"QUEEN_S3_FORMAT", "parquet", "QUEEN_S3_ICEBERG", "true", "QUEEN_S3_SAFE_GUARD_MS", "50")
	b := harness.StartBroker(t, t.TempDir(), sink)
	limited := sink.With(store.KeysWithPolicy(t, fmt.Sprintf(gcPolicy, bucket.Name))...)

	expectRemoval := func(args []string, env harness.Env) {
		t.Helper()
		for range 3 {
			push(t, b.URL, uniqueName())
			queen(sink, "sink", "flush", "--broker", b.URL)
		}
		before := harness.Keys(t, bucket.Lake())
		out := queen(env, args...)
		for key := range harness.Keys(t, bucket.Lake()) {
			delete(before, key)
		}
		if len(before) == 0 {
			t.Errorf("%q has removed nothing:\n%s", args, out)
		}
		queen(sink, "lake", "verify", "--broker", b.URL)
	}

	unit := regexp.MustCompile(`ExecStart=\S+ (.*)`).FindStringSubmatch(readFile(t, "deploy/systemd/queen-gc.service"))
	expectRemoval(strings.Fields(unit[1]+" --min-age=0s"), limited)

	values := "gc.schedule=0 4 * * *,gc.minAge=0s,bucket.prefix=prod,bucket.pathStyle=true," +
		"bucket.name=" + bucket.Name + ",bucket.endpoint=" + bucket.URL + ",settings.QUEEN_S3_ICEBERG=true," +
		"extraEnv[0].name=QUEEN_S3_SESSION_TOKEN,extraEnv[0].value=" + limited["QUEEN_S3_SESSION_TOKEN"]
	const sinkRole = "settings.QUEEN_S3_ROLE_ARN=arn:aws:iam::123456789012:role/lake," +
		"extraEnv[1].name=QUEEN_S3_EXTERNAL_ID,extraEnv[1].value=of-the-sink"
	expectRemoval(gcJob(t, limited, values, sinkRole, "bucket.existingSecret=sink,gc.existingSecret=queen-gc"))
	expectRemoval(gcJob(t, limited, values, "bucket.existingSecret=queen-gc"))

	if len(render(t, "CronJob", withBucket))+len(render(t, "CronJob", values, "restore.file=-")) > 0 {
		t.Error("gc runs without a schedule, or during a restore")
	}
}
