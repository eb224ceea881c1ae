package deploy

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"queen/test/harness"
)

// namespace is a namespace that enforces the restricted Pod Security Standard. It has a bucket, a volume for
// backups, and the Secrets that a release needs.
type namespace struct {
	name   string
	values string // the path of the values of all releases
}

const values = `
image: {repository: %q, tag: %q}
existingSecret: keys
bucket: {name: lake, endpoint: "http://s3:7070", pathStyle: true, existingSecret: bucket}
settings: {QUEEN_S3_MAX_WINDOW_MS: 10000, JWT_ISSUER: test}
backup: {schedule: "0 0 29 2 *", existingClaim: backups, keep: 1}
storage: {size: 2Gi}
resources: {requests: {cpu: 10m, memory: 128Mi}}
antiAffinity: preferred
`

const supportObjects = `
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: backups}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: Service
metadata: {name: s3}
spec: {selector: {app: s3}, ports: [{port: 7070}]}
`

// shellPod runs a script in the image of the S3 server. Its arguments are the name, the image and the script.
const shellPod = `
apiVersion: v1
kind: Pod
metadata: {name: %[1]s, labels: {app: %[1]s}}
spec:
  terminationGracePeriodSeconds: 1
  securityContext: {runAsNonRoot: true, runAsUser: 1000, seccompProfile: {type: RuntimeDefault}}
  volumes: [{name: data, emptyDir: {}}]
  containers:
    - name: main
      image: %[2]s
      command: [sh, -c, %[3]q]
      volumeMounts: [{name: data, mountPath: /data}]
      securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
`

func newNamespace(t *testing.T) namespace {
	t.Helper()
	image := queenImage(t)
	colon := strings.LastIndex(image, ":")
	n := namespace{
		name:   uniqueName(),
		values: writeFile(t, t.TempDir(), "values.yaml", fmt.Sprintf(values, image[:colon], image[colon+1:])),
	}

	output(t, n.kubectl("create", "namespace", n.name))
	t.Cleanup(func() {
		if t.Failed() {
			for _, args := range []string{
				"get pods,pvc,jobs,pdb --output=wide", "events",
				"logs --selector=app.kubernetes.io/name=queen --prefix --tail=40",
			} {
				out, _ := n.kubectl(strings.Fields(args)...).CombinedOutput()
				t.Logf("kubectl %s\n%s", args, out)
			}
		}
		output(t, n.kubectl("delete", "namespace", n.name, "--wait=false"))
	})

	output(t, n.kubectl("label", "namespace", n.name, "pod-security.kubernetes.io/enforce=restricted"))
	waitOutput(t, "default", func() *exec.Cmd { return n.kubectl("get", "serviceaccount", "default") })

	const key = "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f\n"
	n.createSecret(t, "keys", "raft-token="+key, "jwt-secret="+key, "encryption-key="+key)
	n.createSecret(t, "bucket", "access-key="+harness.AccessKey, "secret-key="+harness.SecretKey)
	n.apply(t, supportObjects)
	const server = "mkdir -p /data/lake && exec versitygw --quiet --access %s --secret %s posix /data"
	n.startShell(t, "s3", fmt.Sprintf(server, harness.AccessKey, harness.SecretKey))
	return n
}

func (n namespace) kubectl(args ...string) *exec.Cmd {
	return exec.Command("kubectl", append([]string{"--namespace", n.name}, args...)...)
}

func (n namespace) apply(t *testing.T, objects string) {
	t.Helper()
	output(t, withInput(n.kubectl("apply", "--filename=-"), objects))
}

func (n namespace) createSecret(t *testing.T, name string, entries ...string) {
	t.Helper()
	cmd := n.kubectl("create", "secret", "generic", name)
	for _, entry := range entries {
		cmd.Args = append(cmd.Args, "--from-literal="+entry)
	}
	output(t, cmd)
}

// createCertificate makes a Secret with a certificate that is its own CA.
func (n namespace) createCertificate(t *testing.T, name string, hosts ...string) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	check(t, err)
	template := &x509.Certificate{
		Subject:  pkix.Name{CommonName: name},
		NotAfter: time.Now().AddDate(1, 0, 0),
		DNSNames: hosts,
	}
	certDER, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	check(t, err)
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	check(t, err)
	cert := string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certDER}))
	n.createSecret(t, name, "tls.crt="+cert, "ca.crt="+cert,
		"tls.key="+string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER})))
}

func (n namespace) startShell(t *testing.T, name, script string) {
	t.Helper()
	n.apply(t, fmt.Sprintf(shellPod, name, gatewayImage(t), script))
	n.wait(t, "condition=Ready", "pod/"+name)
}

// wait waits for a condition of objects, which need not exist yet.
func (n namespace) wait(t *testing.T, condition string, objects ...string) {
	t.Helper()
	waitOutput(t, "condition met", func() *exec.Cmd {
		return n.kubectl(append([]string{"wait", "--timeout=30s", "--for=" + condition}, objects...)...)
	})
}

// forward returns a local address that leads to a port of a pod, until the test ends.
func (n namespace) forward(t *testing.T, pod string, port int) string {
	t.Helper()
	forwarder := harness.Start(t, n.kubectl("port-forward", "--address=127.0.0.1", pod, fmt.Sprint(":", port)))
	line, err := forwarder.WaitLine("Forwarding from", timeout)
	check(t, err)
	return regexp.MustCompile(`127\.0\.0\.1:\d+`).FindString(line)
}

// release is a release of the chart. Its name contains "queen", so it is also the name of the StatefulSet.
type release struct {
	namespace
	name string
}

func (r release) helm(command string, flags ...string) *exec.Cmd {
	args := append(strings.Fields(command), r.name, repoPath("deploy/chart"), "--namespace", r.namespace.name,
		"--values", r.values, "--timeout", timeout.String())
	return exec.Command(tool("helm"), append(args, flags...)...)
}

func (r release) uninstall(t *testing.T) {
	t.Helper()
	output(t, exec.Command(tool("helm"), "uninstall", r.name, "--namespace", r.namespace.name, "--wait",
		"--cascade=foreground"))
}

func (r release) pod(ordinal int) string { return fmt.Sprintf("pod/%s-%d", r.name, ordinal) }

// queen runs a command in the first pod.
func (r release) queen(args ...string) *exec.Cmd {
	return r.kubectl(append([]string{"exec", r.pod(0), "--", "queen"}, args...)...)
}

// identities returns a text for each of the first three pods that changes if the pod's process restarts.
func (r release) identities(t *testing.T) []string {
	t.Helper()
	const format = `{range .items[*]}{.metadata.uid}/{.status.containerStatuses[0].restartCount}/` +
		`{.metadata.deletionTimestamp} {end}`
	return strings.Fields(output(t, r.kubectl("get", r.pod(0), r.pod(1), r.pod(2), "--output=jsonpath="+format)))
}

// follow runs the commands of the chart's notes that contain text.
func (r release) follow(t *testing.T, notes, text string) {
	t.Helper()
	found := false
	for line := range strings.Lines(notes) {
		if words := strings.Fields(line); strings.HasPrefix(line, "  kubectl ") && strings.Contains(line, text) {
			output(t, exec.Command(words[0], words[1:]...))
			found = true
		}
	}
	if !found {
		t.Fatalf("the notes have no command with %q:\n%s", text, notes)
	}
}

// waitHealthy waits until the status has no problem, and checks the number of voters.
func (r release) waitHealthy(t *testing.T, voters int) {
	t.Helper()
	waitOutput(t, "Healthy", func() *exec.Cmd { return r.queen("status") })
	members := output(t, r.queen("cluster", "list"))
	if strings.Count(members, "voter")+1 != voters || strings.Contains(members, "learner") {
		t.Fatalf("want %d voters:\n%s", voters, members)
	}
}

// producerScript pushes through the Service, on a new connection each time and without retries. Its
// argument is a token.
const producerScript = `
i=0
until [ -e /data/stop ]; do
  i=$((i + 1))
  body='{"items":[{"queue":"orders","partition":"p'$((i %% 5))'","transactionId":"push-'$i'","payload":{}}]}'
  if wget -q -T 10 -O /dev/null --header 'Authorization: Bearer %s' --header 'Content-Type: application/json' \
    --post-data "$body" http://queen:6632/api/v1/push; then echo "acknowledged push-$i"; else echo "failed push-$i"; fi
  sleep 0.2
done
echo stopped
exec sleep 1000000
`

// pushes returns the transaction ids that the producer has sent so far, by outcome.
func (n namespace) pushes(t *testing.T) (acknowledged, failed []string) {
	t.Helper()
	for line := range strings.Lines(output(t, n.kubectl("logs", "producer"))) {
		switch outcome, id, _ := strings.Cut(strings.TrimSpace(line), " "); outcome {
		case "acknowledged":
			acknowledged = append(acknowledged, id)
		case "failed":
			failed = append(failed, id)
		}
	}
	return acknowledged, failed
}

// underPushes runs a step, during which the producer must make progress without a failed push.
func (n namespace) underPushes(t *testing.T, step func()) {
	t.Helper()
	acknowledgedBefore, failedBefore := n.pushes(t)
	step()
	acknowledged, failed := n.pushes(t)
	failed = slices.Delete(failed, 0, len(failedBefore))
	count := len(acknowledged) - len(acknowledgedBefore)
	t.Logf("%d pushes were acknowledged, and %d failed", count, len(failed))
	if count == 0 || len(failed) > 0 {
		lines := slices.Collect(strings.Lines(output(t, n.kubectl("logs", "producer", "--timestamps"))))
		t.Error(slices.DeleteFunc(lines, func(line string) bool { return strings.Contains(line, "acknowledged") }))
	}
}
