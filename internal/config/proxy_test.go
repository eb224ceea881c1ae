package config

import (
	"fmt"
	"reflect"
	"testing"
)

func TestProxySettings(t *testing.T) {
	c, err := FromEnv([]string{
		"QUEEN_PROXY_EMBEDDED=true", "QUEEN_PROXY_SHARED_HOSTS=API.example.com., ::1,",
		"QUEEN_PROXY_PORT=tcp://10.0.0.2:80", // set by Kubernetes
	})
	want := &Proxy{Port: 6711, SharedHosts: []string{"api.example.com", "::1"}, TenantHeader: true}
	if !reflect.DeepEqual(c.Proxy, want) {
		t.Errorf("got %+v, %v", c.Proxy, err)
	}

	c, err = FromEnv([]string{
		"QUEEN_PROXY_EMBEDDED=true", "QUEEN_PROXY_PORT=1", "QUEEN_PROXY_BIND_ADDR=::", "QUEEN_PROXY_CP_TOKEN=token",
		"QUEEN_PROXY_TENANT_HEADER=off", "QUEEN_S3_EMBEDDED=true",
	})
	if !reflect.DeepEqual(c.Proxy, &Proxy{Port: 1, Bind: "::", Token: "token"}) || c.Sink.HasQueues() {
		t.Errorf("got %+v, %v", c.Proxy, err)
	}

	for _, host := range []string{"localhost:6711", "https://a", "*.example.com"} {
		if _, err := FromEnv([]string{"QUEEN_PROXY_EMBEDDED=true", "QUEEN_PROXY_SHARED_HOSTS=" + host}); err == nil {
			t.Errorf("%s is accepted as a shared host", host)
		}
	}
}

func TestS3AllowList(t *testing.T) {
	const on = "QUEEN_PROXY_EMBEDDED=true"
	c, err := FromEnv([]string{on, "QUEEN_PROXY_S3_ALLOW=10.1.0.0/16, ::1,S3.example.com."})
	if err != nil {
		t.Fatal(err)
	}
	if got := fmt.Sprint(c.Proxy.S3Networks, c.Proxy.S3Hosts); got != "[10.1.0.0/16 ::1/128] [s3.example.com]" {
		t.Errorf("got %s", got)
	}
	for _, list := range []string{",", "10.1", "10.0.0.0/33", "minio:9000", "https://a", "*.example.com"} {
		if _, err := FromEnv([]string{on, "QUEEN_PROXY_S3_ALLOW=" + list}); err == nil {
			t.Errorf("%s is accepted", list)
		}
	}
}
