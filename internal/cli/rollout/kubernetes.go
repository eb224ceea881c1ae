package rollout

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// accountDir is where Kubernetes mounts the credentials of a pod's service account.
const accountDir = "/var/run/secrets/kubernetes.io/serviceaccount"

var errNotFound = errors.New("not found")

// kubernetesAPI is a client for the three requests that a Controller sends to Kubernetes.
type kubernetesAPI struct {
	url, namespace, tokenFile string
	client                    *http.Client
}

// inCluster returns a client that uses the service account and the namespace of the pod that runs
// this process. It fails outside a pod.
func inCluster() (*kubernetesAPI, error) {
	namespace, namespaceErr := os.ReadFile(filepath.Join(accountDir, "namespace"))
	ca, caErr := os.ReadFile(filepath.Join(accountDir, "ca.crt"))
	if namespaceErr != nil || caErr != nil {
		return nil, errors.New("this command must run in a Kubernetes pod that has a service account, " +
			"as in the Helm chart")
	}

	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca) // without a certificate, each request reports an unknown authority
	host := net.JoinHostPort(os.Getenv("KUBERNETES_SERVICE_HOST"), os.Getenv("KUBERNETES_SERVICE_PORT"))
	return &kubernetesAPI{
		url:       "https://" + host,
		namespace: string(namespace),
		tokenFile: filepath.Join(accountDir, "token"),
		client: &http.Client{
			Timeout:   30 * time.Second,
			Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}},
		},
	}, nil
}

// statefulSet has some fields of an apps/v1 StatefulSet.
type statefulSet struct {
	Metadata struct{ Generation int64 }
	Spec     struct{ Replicas int }
	Status   struct {
		ObservedGeneration int64
		UpdateRevision     string
		AvailableReplicas  int
	}
}

// pod has some fields of a v1 Pod. A pod that does not exist has only a name.
type pod struct {
	Metadata struct {
		Name, UID, DeletionTimestamp string
		Labels                       map[string]string
	}
	Status struct {
		StartTime         time.Time
		Conditions        []condition
		ContainerStatuses []containerStatus
	}
}

type condition struct {
	Type, Status       string
	LastTransitionTime time.Time
}

type containerStatus struct {
	State struct{ Running *struct{} }
}

// exists is false for a pod that is being deleted.
func (p pod) exists() bool { return p.Metadata.UID != "" && p.Metadata.DeletionTimestamp == "" }

func (p pod) revision() string { return p.Metadata.Labels["controller-revision-hash"] }

func (p pod) readiness() condition {
	for _, c := range p.Status.Conditions {
		if c.Type == "Ready" {
			return c
		}
	}
	return condition{}
}

func (p pod) ready() bool { return p.exists() && p.readiness().Status == "True" }

// wasReady reports whether the pod's readiness has ever changed. The kubelet first reports a pod as not
// ready when it sets StartTime, and both times are in whole seconds.
func (p pod) wasReady() bool {
	return p.readiness().LastTransitionTime.After(p.Status.StartTime.Add(2 * time.Second))
}

func (p pod) running() bool {
	isRunning := func(c containerStatus) bool { return c.State.Running != nil }
	return slices.ContainsFunc(p.Status.ContainerStatuses, isRunning)
}

func (a *kubernetesAPI) statefulSet(ctx context.Context, name string) (set statefulSet, err error) {
	err = a.call(ctx, http.MethodGet, "/apis/apps/v1/namespaces/"+a.namespace+"/statefulsets/"+name, nil, &set)
	return set, err
}

func (a *kubernetesAPI) pod(ctx context.Context, name string) (p pod, err error) {
	p.Metadata.Name = name
	if err = a.call(ctx, http.MethodGet, a.podPath(name), nil, &p); errors.Is(err, errNotFound) {
		return p, nil
	}
	return p, err
}

// evict deletes a pod, unless the disruption budget forbids that or the pod has been replaced meanwhile.
func (a *kubernetesAPI) evict(ctx context.Context, p pod) error {
	return a.call(ctx, http.MethodPost, a.podPath(p.Metadata.Name)+"/eviction", map[string]any{
		"apiVersion":    "policy/v1",
		"kind":          "Eviction",
		"metadata":      map[string]any{"name": p.Metadata.Name},
		"deleteOptions": map[string]any{"preconditions": map[string]any{"uid": p.Metadata.UID}},
	}, new(struct{}))
}

func (a *kubernetesAPI) podPath(name string) string {
	return "/api/v1/namespaces/" + a.namespace + "/pods/" + name
}

// call sends request as JSON, unless it is nil, and decodes the response.
func (a *kubernetesAPI) call(ctx context.Context, method, path string, request, response any) error {
	token, err := os.ReadFile(a.tokenFile) // Kubernetes replaces the token every hour
	if err != nil {
		return err
	}

	var body []byte
	if request != nil {
		if body, err = json.Marshal(request); err != nil {
			return err
		}
	}

	req, err := http.NewRequestWithContext(ctx, method, a.url+path, bytes.NewReader(body))
	if err != nil {
		return err
	}
	req.Header.Set("Authorization", "Bearer "+strings.TrimSpace(string(token)))
	req.Header.Set("Content-Type", "application/json")

	resp, err := a.client.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()

	decoder := json.NewDecoder(io.LimitReader(resp.Body, 8<<20))
	switch {
	case resp.StatusCode/100 == 2:
		return decoder.Decode(response)
	case resp.StatusCode == http.StatusNotFound:
		return fmt.Errorf("%s %s: %w", method, path, errNotFound)
	}

	var failure struct{ Message string }
	_ = decoder.Decode(&failure) // the status is enough
	return fmt.Errorf("%s %s: %s: %s", method, path, resp.Status, failure.Message)
}
