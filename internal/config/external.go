package config

import (
	"fmt"
	"net/url"
	"slices"
	"strings"
)

// proxyVars lists the variables from which net/http reads a proxy's URL.
func proxyVars() []string { return []string{"HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy"} }

// IsExternal reports whether a variable is a setting that the AWS SDK or the standard library reads
// directly from the environment of the process.
func IsExternal(name string) bool {
	return strings.HasPrefix(name, "AWS_") || slices.Contains(proxyVars(), name) ||
		slices.Contains([]string{"NO_PROXY", "no_proxy", "SSL_CERT_FILE", "SSL_CERT_DIR"}, name)
}

// checkProxies rejects an invalid proxy URL. Given such a URL, net/http would silently bypass the
// proxy.
func (l *loader) checkProxies() {
	for _, name := range proxyVars() {
		v, ok := l.env[name]
		if !ok {
			continue
		}
		if !strings.Contains(v, "://") {
			v = "http://" + v
		}

		u, err := url.Parse(v)
		if err != nil || u.Hostname() == "" || (strings.Contains(v, "@") && u.User == nil) ||
			!slices.Contains([]string{"http", "https", "socks5", "socks5h"}, u.Scheme) {
			l.reject(name, fmt.Errorf("%s=%s is not a proxy URL: use http://[user:password@]host:port, "+
				"and percent-encode special characters in the password", name, oneLine(hidePassword(l.env[name]))))
		}
	}
}
