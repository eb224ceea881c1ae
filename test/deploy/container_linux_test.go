package deploy

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"queen/test/harness"
)

// image is the configuration of a container image.
type image struct {
	programs   map[string]string // maps a path in the image to a path on the host
	entrypoint []string
	env        harness.Env
	uid, gid   int
	volume     string
}

// queenImage reads the last stage of the Dockerfile.
func queenImage(t *testing.T) image {
	t.Helper()
	_, stage, ok := strings.Cut(readFile(t, "Dockerfile"), "\nFROM scratch\n")
	if !ok {
		t.Fatal("the Dockerfile has no stage FROM scratch")
	}
	img := image{env: harness.Env{}}
	for line := range strings.Lines(stage) {
		switch instruction, args, _ := strings.Cut(strings.TrimSpace(line), " "); instruction {
		case "ENV":
			name, value, _ := strings.Cut(args, "=")
			img.env[name] = value
		case "USER":
			_, err := fmt.Sscanf(args, "%d:%d", &img.uid, &img.gid)
			check(t, err)
		case "VOLUME":
			img.volume = args
		case "ENTRYPOINT":
			check(t, json.Unmarshal([]byte(args), &img.entrypoint))
		case "", "#", "COPY", "EXPOSE":
		default:
			t.Fatalf("unsupported Dockerfile instruction: %s", line)
		}
	}
	if img.uid == 0 {
		t.Fatal("the image runs as root")
	}
	img.programs = map[string]string{img.entrypoint[0]: repoPath("bin/queen-static")}
	return img
}

// gatewayImage stands in for an image of versitygw. It has the program and the entry point of that
// release, and BusyBox, as the image's base, Alpine, does.
func gatewayImage(t *testing.T, name string) image {
	t.Helper()
	version, ok := strings.CutPrefix(name, "versity/versitygw:")
	dir := repoPath("bin/versitygw-" + version)
	if _, err := os.Stat(dir); !ok || err != nil {
		t.Fatalf("the image %s is not the release of versitygw in test/go.mod", name)
	}
	const entrypoint = "/usr/local/bin/docker-entrypoint.sh"
	return image{
		programs: map[string]string{
			entrypoint:                 filepath.Join(dir, "docker-entrypoint.sh"),
			"/usr/local/bin/versitygw": filepath.Join(dir, "versitygw"),
			"/bin/sh":                  repoPath("bin/busybox"),
			"/usr/bin/wget":            repoPath("bin/busybox"),
		},
		entrypoint: []string{entrypoint},
		env:        harness.Env{"PATH": "/usr/local/bin:/usr/bin:/bin"},
	}
}

// network is a bridge that connects the containers and the test. All of them share one hosts file.
type network struct {
	addresses int // assigned so far
}

const bridgeIP = "10.0.0.1"

// newNetwork skips the test unless it runs under `make deploy-test`.
func newNetwork(t *testing.T) *network {
	t.Helper()
	if os.Getenv("QUEEN_TEST_DEPLOY") == "" {
		t.Skip("run make deploy-test")
	}
	if os.Getpid() != 1 {
		t.Fatal("this test changes mounts and interfaces, and needs its own namespaces: run make deploy-test")
	}
	mount(t, "tmpfs", "/run", "tmpfs", 0) // for ip netns
	hosts := filepath.Join(t.TempDir(), "hosts")
	writeFile(t, hosts, "127.0.0.1 localhost\n", 0o644)
	mount(t, hosts, "/etc/hosts", "", syscall.MS_BIND)
	ip(t, "link set lo up")
	ip(t, "link add br0 address 02:00:00:00:00:01 up type bridge")
	ip(t, "address add %s/24 dev br0", bridgeIP)
	t.Cleanup(func() { ip(t, "link delete br0") })
	return &network{}
}

// container is a root directory and a network namespace. The root has no shared libraries, so only
// static programs start in it.
type container struct {
	image
	name, ip, root string
	process        *harness.Process
}

func (n *network) newContainer(t *testing.T, name string, img image) *container {
	t.Helper()
	c := &container{image: img, name: name, root: t.TempDir()}
	c.env = img.env.With("HOSTNAME", name)

	ip(t, "netns add %s", name)
	ip(t, "link add v-%s up master br0 type veth peer name eth0 netns %[1]s", name)
	n.assignAddress(t, c)
	ip(t, "-n %s link set eth0 up", name)
	ip(t, "-n %s link set lo up", name)
	t.Cleanup(func() { ip(t, "link delete v-%s", name) })

	check(t, os.Chmod(c.root, 0o755))
	mount(t, c.root, c.root, "", syscall.MS_BIND) // so that it can be made read-only
	c.bind(t, "/proc", "/proc")
	c.bind(t, "/etc/hosts", "/etc/hosts")
	for target, source := range img.programs {
		c.bind(t, source, target)
	}
	return c
}

// assignAddress gives a container a new IP address, and updates the names that it has published.
func (n *network) assignAddress(t *testing.T, c *container) {
	t.Helper()
	old := c.ip
	n.addresses++
	c.ip = fmt.Sprint("10.0.0.", 1+n.addresses)
	ip(t, "-n %s address flush dev eth0", c.name)
	ip(t, "-n %s address add %s/24 dev eth0", c.name, c.ip)
	hosts, err := os.ReadFile("/etc/hosts")
	check(t, err)
	writeFile(t, "/etc/hosts", strings.ReplaceAll(string(hosts), "\n"+old+" ", "\n"+c.ip+" "), 0o644)
}

// publish makes host names resolve to the container.
func (c *container) publish(t *testing.T, names ...string) {
	t.Helper()
	f, err := os.OpenFile("/etc/hosts", os.O_WRONLY|os.O_APPEND, 0)
	check(t, err)
	defer f.Close()
	_, err = fmt.Fprintln(f, c.ip, strings.Join(names, " "))
	check(t, err)
}

// bind mounts a file or directory of the host in the container.
func (c *container) bind(t *testing.T, source, target string) {
	t.Helper()
	info, err := os.Stat(source)
	check(t, err)
	target = filepath.Join(c.root, target)
	if info.IsDir() {
		check(t, os.MkdirAll(target, 0o755))
	} else {
		writeFile(t, target, "", 0o644)
	}
	mount(t, source, target, "", syscall.MS_BIND)
}

// addVolume mounts an empty directory that its owner and group can write, and returns its path on
// the host.
func (c *container) addVolume(t *testing.T, target string, uid, gid int) string {
	t.Helper()
	dir := t.TempDir()
	check(t, os.Chown(dir, uid, gid))
	check(t, os.Chmod(dir, 0o775))
	c.bind(t, dir, target)
	return dir
}

// makeReadOnly leaves only the volumes writable.
func (c *container) makeReadOnly(t *testing.T) {
	t.Helper()
	check(t, syscall.Mount("", c.root, "", syscall.MS_REMOUNT|syscall.MS_BIND|syscall.MS_RDONLY, ""))
}

// command returns a command that runs in the container, like `docker exec`.
func (c *container) command(args ...string) *exec.Cmd {
	cmd := exec.Command("nsenter", append([]string{
		"--net=/run/netns/" + c.name, "--root=" + c.root, "--wd=" + c.root,
		fmt.Sprint("--setuid=", c.uid), fmt.Sprint("--setgid=", c.gid),
	}, args...)...)
	cmd.Env = c.env.List()
	return cmd
}

func (c *container) start(t *testing.T, args ...string) {
	t.Helper()
	c.process = harness.Start(t, c.command(slices.Concat(c.entrypoint, args)...))
}

// wait fails the test unless the container exits with code 0 within limit.
func (c *container) wait(t *testing.T, limit time.Duration) {
	t.Helper()
	if code, err := c.process.Wait(limit); code != 0 || err != nil {
		t.Fatalf("%s: exit code %d, error %v", c.name, code, err)
	}
}

func (c *container) stop(t *testing.T, grace time.Duration) {
	t.Helper()
	c.process.Signal(syscall.SIGTERM)
	c.wait(t, grace)
}

func mount(t *testing.T, source, target, kind string, flags uintptr) {
	t.Helper()
	check(t, syscall.Mount(source, target, kind, flags, ""))
	t.Cleanup(func() { check(t, syscall.Unmount(target, syscall.MNT_DETACH)) })
}

func ip(t *testing.T, format string, args ...any) {
	t.Helper()
	output(t, exec.Command("ip", strings.Fields(fmt.Sprintf(format, args...))...))
}
