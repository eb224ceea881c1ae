package deploy

import (
	"context"
	"fmt"
	"maps"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"queen/test/harness"
)

// hexKey stands in for every secret that a person who installs Queen would generate.
const hexKey = "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f"

func TestStatefulSetSurvivesRestartsAndIsMonitored(t *testing.T) {
	n := newNetwork(t)
	k := startControlPlane(t)
	install(t, k)
	var pods []*pod
	for i := range 3 {
		pods = append(pods, newPod(t, n, k, fmt.Sprint("queen-", i)))
	}
	output(t, k.kubectl("wait", "poddisruptionbudget/queen", "--for=jsonpath={.status.desiredHealthy}=2",
		"--timeout="+timeout.String()))
	t.Run("memory", func(t *testing.T) { testMemoryFitsTheWorstCase(t, pods[0]) })
	t.Run("disk", func(t *testing.T) { testVolumeFitsTheRetention(t, k, pods[0]) })
	k.stop()
	n.startBucket(t, composeServices(t))
	token, err := jwt.NewWithClaims(jwt.SigningMethodHS256, jwt.MapClaims{"role": "admin"}).SignedString([]byte(hexKey))
	check(t, err)

	t.Log("the first pod is live but not ready, and the names of the others do not resolve yet")
	first := pods[0]
	first.publish(t, first.dnsNames...)
	first.start(t)
	first.waitLiveButNotReady(t)

	t.Log("three pods form a cluster that requires a token")
	for _, p := range pods[1:] {
		p.start(t)
		p.waitProbe(t, p.spec.LivenessProbe, http.StatusOK)
		p.publish(t, p.dnsNames...)
	}
	for _, p := range pods {
		p.waitProbe(t, p.spec.ReadinessProbe, http.StatusOK)
		waitStatus(t, p.process, p.clientURL(t)+"/status", http.StatusUnauthorized)
		push(t, p.clientURL(t), token, "to "+p.name)
		checkSettings(t, p.container)
	}
	verifyLake(t, first.container, 3, "--token", token)
	t.Run("monitoring", func(t *testing.T) { testMonitoring(t, first.clientURL(t), token) })

	t.Log("pushes succeed during a rolling restart, in which each pod gets a new address")
	for i, p := range slices.Backward(pods) {
		p.stop(t, p.grace)
		push(t, pods[(i+1)%len(pods)].clientURL(t), token, "without "+p.name)
		n.assignAddress(t, p.container)
		p.start(t)
		p.waitProbe(t, p.spec.ReadinessProbe, http.StatusOK)
	}
	verifyLake(t, first.container, 6, "--token", token)

	t.Log("a Kafka client in another namespace can start at any pod")
	for _, p := range pods {
		produce(t, p.address(t, p.servicePorts["kafka"]), kgo.Dialer(dialFromOtherNamespace),
			kgo.SASL(plain.Auth{User: "queen", Pass: token}.AsMechanism()))
	}
	verifyLake(t, first.container, 9, "--token", token)

	t.Log("a pod that has lost the quorum is live but not ready")
	for _, p := range pods[1:] {
		p.process.Kill()
	}
	first.waitLiveButNotReady(t)
}

// dialFromOtherNamespace fails for host names that resolve only in Queen's own namespace.
func dialFromOtherNamespace(ctx context.Context, network, address string) (net.Conn, error) {
	host, _, _ := net.SplitHostPort(address)
	if net.ParseIP(host) == nil && !strings.HasSuffix(host, ".svc") {
		return nil, fmt.Errorf("%s does not resolve in another namespace", host)
	}
	return new(net.Dialer).DialContext(ctx, network, address)
}

// install applies the manifests. As a user would, it fills in the Secret and the S3 endpoint. It
// also shortens the sink's windows.
func install(t *testing.T, k *controlPlane) {
	t.Helper()
	output(t, k.apply(strings.NewReplacer(
		`s3-access-key: ""`, "s3-access-key: "+harness.AccessKey,
		`s3-secret-key: ""`, "s3-secret-key: "+harness.SecretKey,
		`""`, `"`+hexKey+`\n"`,
	).Replace(readFile(t, "deploy/kubernetes/secret.example.yaml"))))

	manifests := string(output(t, k.kubectl("kustomize", repoPath("deploy/kubernetes"))))
	output(t, k.apply(strings.Replace(manifests,
		"https://s3.example.com", bucketURL+"\n  QUEEN_S3_MAX_WINDOW_MS: '1000'", 1)))

	misspelled := strings.Replace(readFile(t, "deploy/kubernetes/statefulset.yaml"), "livenessProbe", "liveProbe", 1)
	if out, err := k.apply(misspelled).CombinedOutput(); err == nil || !strings.Contains(string(out), "unknown field") {
		t.Fatalf("a misspelled field was not rejected: %v\n%s", err, out)
	}
}

// pod is the container of a pod of the StatefulSet.
type pod struct {
	*container
	spec         containerSpec
	grace        time.Duration
	dnsNames     []string
	servicePorts map[string]string // maps each port of the Service "queen" to its target port
}

// newPod waits until Kubernetes has created a pod, and prepares its container as a kubelet would.
func newPod(t *testing.T, n *network, k *controlPlane, name string) *pod {
	t.Helper()
	output(t, k.kubectl("wait", "--for=create", "pod/"+name, "--timeout="+timeout.String()))
	var object podObject
	k.get(t, "pod/"+name, &object)
	spec := object.Spec
	dnsName := spec.Hostname + "." + spec.Subdomain
	p := &pod{
		container: n.newContainer(t, spec.Hostname, queenImage(t)),
		spec:      spec.Containers[0],
		grace:     time.Duration(spec.TerminationGracePeriodSeconds) * time.Second,
		dnsNames:  []string{dnsName, dnsName + ".queen.svc"},
	}
	p.uid = spec.SecurityContext.RunAsUser
	p.gid = spec.SecurityContext.RunAsGroup

	var peers, clients serviceObject
	k.get(t, "service/"+spec.Subdomain, &peers)
	if !peers.selects(object) || peers.Spec.ClusterIP != "None" || !peers.Spec.PublishNotReadyAddresses {
		t.Fatalf("%s would have no DNS name before it is ready: %+v", name, peers)
	}
	k.get(t, "service/queen", &clients)
	if !clients.selects(object) {
		t.Fatalf("the Service for clients does not select %s", name)
	}
	p.servicePorts = map[string]string{}
	for _, port := range clients.Spec.Ports {
		p.servicePorts[port.Name] = port.TargetPort
	}

	for _, from := range p.spec.EnvFrom {
		var configMap struct{ Data harness.Env }
		k.get(t, "configmap/"+from.ConfigMapRef.Name, &configMap)
		maps.Copy(p.env, configMap.Data)
	}
	for _, v := range p.spec.Env {
		p.env[v.Name] = p.resolve(object, v)
	}
	for _, m := range p.spec.VolumeMounts {
		i := slices.IndexFunc(spec.Volumes, func(v volumeSpec) bool { return v.Name == m.Name })
		p.mountVolume(t, k, spec.Volumes[i], m.MountPath, spec.SecurityContext.FSGroup)
	}
	p.makeReadOnly(t)
	return p
}

// resolve returns the value of a variable. Like a kubelet, it reads fields of the pod, and replaces
// $(NAME) with the value of an earlier variable.
func (p *pod) resolve(object podObject, v envVar) string {
	switch v.ValueFrom.FieldRef.FieldPath {
	case "metadata.name":
		return object.Metadata.Name
	case "metadata.namespace":
		return object.Metadata.Namespace
	}
	value := v.Value
	for name, earlier := range p.env {
		value = strings.ReplaceAll(value, "$("+name+")", earlier)
	}
	return value
}

// mountVolume mounts a volume that belongs to root, so the pod has access only through fsGroup.
func (p *pod) mountVolume(t *testing.T, k *controlPlane, v volumeSpec, target string, fsGroup int) {
	t.Helper()
	dir := p.addVolume(t, target, 0, fsGroup)
	switch {
	case v.PersistentVolumeClaim != nil:
		check(t, os.Mkdir(filepath.Join(dir, "lost+found"), 0o700)) // as on a new ext4 file system
	case target == p.env["QUEEN_RAFT_DIR"]:
		t.Fatalf("the volume at %s is not persistent", target)
	case v.Secret != nil:
		var secret struct{ Data map[string][]byte }
		k.get(t, "secret/"+v.Secret.SecretName, &secret)
		for key, value := range secret.Data {
			path := filepath.Join(dir, key)
			writeFile(t, path, string(value), os.FileMode(v.Secret.DefaultMode))
			check(t, os.Chown(path, 0, fsGroup))
		}
	}
}

// address returns host:port for a named port.
func (p *pod) address(t *testing.T, name string) string {
	t.Helper()
	for _, port := range p.spec.Ports {
		if port.Name == name {
			return fmt.Sprintf("%s:%d", p.ip, port.ContainerPort)
		}
	}
	t.Fatalf("%s has no port %q", p.name, name)
	return ""
}

func (p *pod) url(t *testing.T, name string) string { return "http://" + p.address(t, name) }

func (p *pod) clientURL(t *testing.T) string { return p.url(t, p.servicePorts["http"]) }

func (p *pod) waitProbe(t *testing.T, probe probe, status int) {
	t.Helper()
	waitStatus(t, p.process, p.url(t, probe.HTTPGet.Port)+probe.HTTPGet.Path, status)
}

func (p *pod) waitLiveButNotReady(t *testing.T) {
	t.Helper()
	p.waitProbe(t, p.spec.ReadinessProbe, http.StatusServiceUnavailable)
	p.waitProbe(t, p.spec.LivenessProbe, http.StatusOK)
}
