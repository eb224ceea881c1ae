package deploy

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"net/http"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"queen/test/harness"
)

// service is a service in the output of `docker compose config`.
type service struct {
	Image           string
	Command         []string
	Environment     harness.Env
	Healthcheck     struct{ Test []string }
	Ports           []publishedPort
	Volumes         []struct{ Target string }
	StopGracePeriod string `json:"stop_grace_period"`
}

type publishedPort struct {
	HostIP    string `json:"host_ip"`
	Published string
	Target    int
}

// dialFromHost returns a dialer that reaches a container only through the published ports of its
// service, as a program on the host does.
func (s service) dialFromHost(c *container) func(context.Context, string, string) (net.Conn, error) {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		for _, port := range s.Ports {
			if address == net.JoinHostPort(port.HostIP, port.Published) {
				return new(net.Dialer).DialContext(ctx, network, fmt.Sprintf("%s:%d", c.ip, port.Target))
			}
		}
		return nil, fmt.Errorf("%s is not published", address)
	}
}

// composeServices validates the compose file. Docker Compose rejects unknown fields.
func composeServices(t *testing.T) map[string]service {
	t.Helper()
	var project struct{ Services map[string]service }
	cmd := exec.Command(tool("docker-compose"), "-f", repoPath("deploy/compose.yaml"), "config", "--format", "json")
	check(t, json.Unmarshal(output(t, cmd), &project))
	return project.Services
}

func (n *network) startService(t *testing.T, name string, img image, s service) *container {
	t.Helper()
	c := n.newContainer(t, name, img)
	c.publish(t, name)
	maps.Copy(c.env, s.Environment)
	for _, v := range s.Volumes {
		c.addVolume(t, v.Target, img.uid, img.gid)
	}
	c.start(t, s.Command...)
	return c
}

// bucketURL is the endpoint of the service "s3".
const bucketURL = "http://s3:7070"

// startBucket runs the service that provides the bucket "lake", and waits until it is healthy.
func (n *network) startBucket(t *testing.T, services map[string]service) {
	t.Helper()
	s := services["s3"]
	gateway := n.startService(t, "s3", gatewayImage(t, s.Image), s)
	waitSuccess(t, gateway.command, s.Healthcheck.Test[1:]...)
}

func TestComposeMirrorsRecordsAcrossARestart(t *testing.T) {
	n := newNetwork(t)
	services := composeServices(t)
	s := services["queen"]
	got := maps.Clone(s.Environment)
	maps.DeleteFunc(got, func(name, _ string) bool { return strings.HasPrefix(name, "QUEEN_KAFKA_") })
	want := harness.SinkEnv(bucketURL, "lake")
	if !maps.Equal(got, want) {
		t.Errorf("the sink's settings are %v, but the guide has %v", got, want)
	}
	grace, err := time.ParseDuration(s.StopGracePeriod)
	check(t, err)

	n.startBucket(t, services)
	queen := n.startService(t, "queen", queenImage(t), s)
	if dir := queen.env["QUEEN_RAFT_DIR"]; dir != queen.volume {
		t.Errorf("the data is in %s, but the image's volume is %s", dir, queen.volume)
	}
	url := fmt.Sprintf("http://%s:%d", queen.ip, s.Ports[0].Target)
	waitStatus(t, queen.process, url+"/health", http.StatusOK)
	push(t, url, "", "before")
	queen.stop(t, grace)
	checkSettings(t, queen)

	queen.start(t, s.Command...)
	waitStatus(t, queen.process, url+"/health", http.StatusOK)
	push(t, url, "", "after")
	produce(t, "127.0.0.1:9092", kgo.Dialer(s.dialFromHost(queen)))
	verifyLake(t, queen, 3)
}
