package main

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// The store changes the working directory, so the tests run the command as a process of its own.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == "--dev" {
		main()
		return
	}
	os.Exit(m.Run())
}

// devCommand returns a command that uses free ports, except for those that flags name.
func devCommand(ctx context.Context, t *testing.T, dir string, flags ...string) *exec.Cmd {
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	freePorts := []string{"--dev", "--port", "0", "--kafka-port", "0", "--s3-port", "0"}
	cmd := exec.CommandContext(ctx, self, append(freePorts, flags...)...)
	cmd.Dir = dir
	return cmd
}

// Each run pushes the sample file with the printed command, and produces a record to the printed
// Kafka address. It then finds the records of all runs so far in the lake.
func TestDevCommandsWorkAndDataSurvivesRestart(t *testing.T) {
	dir := t.TempDir()
	build := exec.CommandContext(t.Context(), "go", "build", "-C", "../..", "-o", dir+"/bin/queen", "./cmd/queen")
	if text, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, text)
	}
	if err := os.CopyFS(filepath.Join(dir, "examples"), os.DirFS("../../examples")); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	const record = `{"order":1,"customer":"ada","status":"new","total":42.00}`
	const kafkaValue = `{"from":"kafka"}`
	for run := 1; run <= 2; run++ {
		cmd := devCommand(ctx, t, dir)
		banner := startAndReadBanner(t, cmd)
		paste := func(prefix string) ([]byte, error) {
			line := regexp.MustCompile("(?m)^  " + prefix + ".*").FindString(banner)
			if line == "" {
				t.Fatalf("no command starts with %q:\n%s", prefix, banner)
			}
			shell := exec.CommandContext(ctx, "sh", "-c", line)
			shell.Dir = dir
			shell.Env = []string{}
			return shell.CombinedOutput()
		}
		if text, err := paste("bin/queen push"); err != nil {
			t.Fatalf("run %d: push: %v: %s", run, err, text)
		}
		produce(ctx, t, banner, kafkaValue)
		for {
			text, err := paste("bin/queen lake cat")
			if err == nil && bytes.Count(text, []byte(record)) == run && bytes.Count(text, []byte(kafkaValue)) == run {
				break
			}
			select {
			case <-ctx.Done():
				t.Fatalf("run %d: the lake does not have both records %d times: %v: %s", run, run, err, text)
			case <-time.After(200 * time.Millisecond):
			}
		}
		if err := cmd.Process.Signal(os.Interrupt); err != nil {
			t.Fatal(err)
		}
		if err := cmd.Wait(); err != nil {
			t.Fatalf("run %d: after Ctrl-C: %v", run, err)
		}
	}
}

// produce sends a value to the Kafka address in the banner.
func produce(ctx context.Context, t *testing.T, banner, value string) {
	address := regexp.MustCompile(`(?m)^  Kafka +(\S+)`).FindStringSubmatch(banner)
	if address == nil {
		t.Fatalf("no Kafka address:\n%s", banner)
	}
	client, err := kgo.NewClient(kgo.SeedBrokers(address[1]), kgo.AllowAutoTopicCreation())
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	if err := client.ProduceSync(ctx, &kgo.Record{Topic: "events", Value: []byte(value)}).FirstErr(); err != nil {
		t.Fatal(err)
	}
}

func startAndReadBanner(t *testing.T, cmd *exec.Cmd) string {
	cmd.Stderr = os.Stderr
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	var banner strings.Builder
	for lines := bufio.NewScanner(stdout); lines.Scan(); {
		fmt.Fprintln(&banner, lines.Text())
		if strings.Contains(lines.Text(), "Ctrl-C") {
			return banner.String()
		}
	}
	t.Fatalf("it exited: %v\n%s", cmd.Wait(), &banner)
	return ""
}

func TestDevNamesThePortThatIsTaken(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	taken := fmt.Sprint(l.Addr().(*net.TCPAddr).Port)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	variables := map[string]string{"--port": "PORT", "--kafka-port": "KAFKA_PORT", "--s3-port": "S3_PORT"}
	for flag, variable := range variables {
		text, err := devCommand(ctx, t, t.TempDir(), flag, taken).CombinedOutput()
		if err == nil || !bytes.Contains(text, []byte("port "+taken+" is in use")) ||
			!bytes.Contains(text, []byte("dev "+variable+"=")) {
			t.Errorf("%s: %v: %s", flag, err, text)
		}
	}
}
