package deploy

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"os/exec"
	"testing"
	"time"

	"queen/test/harness"
)

// service is a service in the output of `docker compose config`.
type service struct {
	Command         []string
	Environment     harness.Env
	Healthcheck     struct{ Test []string }
	Ports           []struct{ Target int }
	Volumes         []struct{ Target string }
	StopGracePeriod string `json:"stop_grace_period"`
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

// startBucket runs the services that provide the bucket "lake" at http://minio:9000.
func (n *network) startBucket(t *testing.T, services map[string]service) {
	t.Helper()
	minio := n.startService(t, "minio", minioImage("minio"), services["minio"])
	output(t, minio.command(services["minio"].Healthcheck.Test[1:]...)) // waits until MinIO is ready
	n.startService(t, "mc", minioImage("mc"), services["mc"]).wait(t, timeout)
}

func TestComposeMirrorsRecordsAcrossARestart(t *testing.T) {
	n := newNetwork(t)
	services := composeServices(t)
	s := services["queen"]
	if want := harness.SinkEnv("http://minio:9000", "lake"); !maps.Equal(s.Environment, want) {
		t.Errorf("environment is %v, but the guide has %v", s.Environment, want)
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
	verifyLake(t, queen, 2)
}
