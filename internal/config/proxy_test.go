package config

import (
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
