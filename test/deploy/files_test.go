package deploy

import (
	"errors"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"
)

// helmTemplate renders the chart with the required values and with more, each as for --set.
func helmTemplate(t *testing.T, values ...string) *exec.Cmd {
	t.Helper()
	needTools(t)
	cmd := exec.Command(tool("helm"), "template", "queen", repoPath("deploy/chart"))
	for _, value := range append([]string{"image.repository=queen", "existingSecret=keys"}, values...) {
		cmd.Args = append(cmd.Args, "--set", value)
	}
	return cmd
}

// withBucket turns the sink on.
const withBucket = "bucket.name=lake,bucket.endpoint=https://s3.example.com"

// manifest has the fields of Kubernetes objects that the tests read.
type manifest struct {
	Kind string
	Spec struct {
		Template             yaml.Node
		VolumeClaimTemplates []struct {
			Spec struct{ Resources resources }
		} `yaml:"volumeClaimTemplates"`
		JobTemplate struct{ Spec struct{ Template yaml.Node } } `yaml:"jobTemplate"`
		Groups      []struct{ Name string }
	}
}

type resources struct {
	Requests, Limits struct{ Memory, Storage string }
}

// render returns the chart's objects of one kind.
func render(t *testing.T, kind string, values ...string) (objects []manifest) {
	t.Helper()
	decoder := yaml.NewDecoder(strings.NewReader(output(t, helmTemplate(t, values...))))
	for {
		var m manifest
		err := decoder.Decode(&m)
		if errors.Is(err, io.EOF) {
			return objects
		}
		check(t, err)
		if m.Kind == kind {
			objects = append(objects, m)
		}
	}
}

// broker returns the resources of the brokers' container, and the variables that have a literal value.
func broker(t *testing.T, values ...string) (resources, map[string]string) {
	t.Helper()
	var pod struct {
		Spec struct {
			Containers []struct {
				Resources resources
				Env       []struct{ Name, Value string }
			}
		}
	}
	check(t, render(t, "StatefulSet", values...)[0].Spec.Template.Decode(&pod))

	env := map[string]string{}
	for _, variable := range pod.Spec.Containers[0].Env {
		if _, twice := env[variable.Name]; twice {
			t.Errorf("%s is set twice", variable.Name)
		}
		env[variable.Name] = variable.Value
	}
	return pod.Spec.Containers[0].Resources, env
}

func TestChartRejectsBadValues(t *testing.T) {
	for value, want := range map[string]string{
		"replicas=2":                              "replicas",
		"replicas=three":                          "replicas",
		"replica=5":                               "replica",
		"bucket.nmae=lake":                        "nmae",
		"bucket.name=lake":                        "bucket.endpoint is not set",
		"bucket.endpoint=https://s3.example.com":  "nothing would be mirrored",
		withBucket + ",bucket.name=s3://lake":     "name",
		withBucket + ",bucket.endpoint=s3:9000":   "endpoint",
		"existingSecret=":                         "existingSecret is not set",
		"image.repository=":                       "image.repository is not set",
		"image.repository=queen:dev":              "repository",
		"image.tag=sha256:00":                     "tag",
		"tls=null":                                "tls",
		"resources.limits.memory=64Mi":            "at least 512Mi",
		"podLabels.queen/serving=no":              "is set by the chart",
		"storage.size=250":                        "size",
		"resources.limits.memory=6m":              "memory",
		"kafka.advertisedAddress=kafka:9092":      "advertisedAddress",
		"monitoring.podMonitor=true":              "monitoring.existingSecret is not set",
		"backup.schedule=@daily":                  "backup.existingClaim is not set",
		"backup.schedule=nightly":                 "schedule",
		"gc.schedule=@daily":                      "there is no lake",
		withBucket + ",gc.schedule=nightly":       "schedule",
		"gc.minAge=1d":                            "minAge",
		"backup.keep=0":                           "keep",
		"restore.file=newest":                     "backup.existingClaim is not set",
		"settings.QUEEN_RAFT_PEERS=1=a:1/a:2":     "is set by the chart",
		"settings.JWT_ENABLED=false":              "is set by the chart",
		"settings.JWT_SECRET_PREVIOUS=x":          "use a Secret",
		"settings.QUEEN_S3_SECRET_KEY=x":          "use a Secret",
		withBucket + ",settings.QUEEN_S3_PREFIX=": "is set by the chart",
	} {
		expectFailure(t, helmTemplate(t, value), want)
	}
}

func TestChartPassesSettingsOn(t *testing.T) {
	values := writeFile(t, t.TempDir(), "values.yaml", `
settings: {QUEEN_DEFAULT_RETENTION_BYTES: 10000000000, QUEEN_S3_ICEBERG: false, QUEEN_MAX_CONNECTIONS: null}
resources: {limits: {memory: 512Mi}}`)

	cmd := helmTemplate(t)
	cmd.Args = append(cmd.Args, "--values", values)
	text := strings.Join(strings.Fields(output(t, cmd)), " ")
	for _, want := range []string{
		`QUEEN_DEFAULT_RETENTION_BYTES value: "10000000000"`, `QUEEN_S3_ICEBERG value: "false"`,
		`GOMEMLIMIT value: "400MiB"`,
	} {
		if !strings.Contains(text, want) {
			t.Errorf("the pod lacks %s", want)
		}
	}

	if strings.Contains(text, "QUEEN_MAX_CONNECTIONS") {
		t.Error("null has not removed a setting")
	}
	if _, env := broker(t, withBucket); env["QUEEN_S3_ACCESS_KEY_FILE"] != "" {
		t.Error("without bucket.existingSecret, the pod does not use the role of its service account")
	}
}

// The cluster of the other tests has no Prometheus Operator.
func TestChartRendersTheAlerts(t *testing.T) {
	var file manifest
	check(t, yaml.Unmarshal([]byte(readFile(t, "deploy/chart/files/alerts.yaml")), &file.Spec))
	rules := render(t, "PrometheusRule", "monitoring.alerts=true,monitoring.dashboard=true",
		"monitoring.podMonitor=true,monitoring.existingSecret=token,tls.clients.existingSecret=tls")
	if len(rules) != 2 || len(file.Spec.Groups) == 0 || !slices.Equal(rules[1].Spec.Groups, file.Spec.Groups) {
		t.Errorf("the rules are %+v, want the groups %v", rules, file.Spec.Groups)
	}
}

func TestSystemdAcceptsTheUnits(t *testing.T) {
	needTools(t)
	program, err := os.Executable() // systemd checks that the program exists
	check(t, err)
	dir := t.TempDir()
	verify := exec.Command("systemd-analyze", "verify")
	for _, name := range []string{"queen.service", "queen-gc.service", "queen-gc.timer"} {
		unit := strings.ReplaceAll(readFile(t, "deploy/systemd/"+name), "/usr/local/bin/queen", program)
		verify.Args = append(verify.Args, writeFile(t, dir, name, unit))
	}

	// An unknown directive is only a warning.
	out, err := verify.CombinedOutput()
	if err != nil || strings.Contains(string(out), "queen") {
		t.Errorf("systemd-analyze: %v\n%s", err, out)
	}
}
