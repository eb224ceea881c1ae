// Package client connects Go programs to Queen over HTTP. All that it exports is a supported API
// (docs/stages.md).
//
// Create one [Client] with the addresses of the nodes, and share it between goroutines:
//
//	queen, err := client.New(client.Options{Address: "n1:6632,n2:6632,n3:6632"})
//
// [Client.Push] stores JSON records, and returns their offsets. Records with the same partition keep their
// order:
//
//	result, err := queen.Push(ctx, "orders", client.Item{Partition: "ada", Payload: []byte(`{"total":42}`)})
//
// [Client.Consume] passes each message to one consumer of a group, at least once, until ctx ends:
//
//	request := client.PopRequest{Queue: "orders", Group: "billing"}
//	err := queen.Consume(ctx, request, func(ctx context.Context, m client.Message) error {
//		return bill(ctx, m.Payload) // after an error, the message is delivered again
//	})
//
// To work on a whole batch, use [Client.Pop], [Client.KeepAlive] and [Client.Ack] instead. [Client.Fetch] reads
// by offset, without a group. [Client.Configure] sets the options of a queue, such as its retention.
//
// # Failures
//
// A client uses one node until that node fails, and then the next. Push, Pop, Ack, Fetch and Configure retry for
// a minute after a network error or the status 408, 429, 502, 503 or 504, and honour Retry-After. They fail at
// once if the client has never reached a node, because the address is then probably wrong. An attempt without a
// response ends after 150 s. With several addresses, it ends after 8 s if the node does not answer a ping either.
//
// If the broker refuses a request, the error is an [*Error].
package client

import (
	"context"
	"fmt"
	"net/http"
	"strings"

	"queen/internal/base/secret"
	"queen/internal/brokerhttp"
)

// Options configure a Client. The zero value is for a broker on this machine, without authentication.
type Options struct {
	// Address lists one or more nodes or load balancers, with commas between them. Each is HOST, HOST:PORT, or an
	// http or https URL. Write a comma within a URL as %2C.
	Address string
	// Token is a JWT or an API key. Printing the Options or a *Client does not show it, unless the Options are an
	// unexported field of the printed struct: fmt calls no method of such a field.
	Token string `json:"-"`
	// NewToken, if set instead of Token, returns the token for one request.
	NewToken func(context.Context) (string, error)
	// Tenant is the UUID of the tenant to act as, on a broker that accepts the tenant header. An API key implies it.
	Tenant string
	// CAFile names a PEM file of CA certificates to trust instead of the system's.
	CAFile string
	// Warn receives the errors that the client handles itself, such as the reason for a retry, or the error of a
	// handler. It may be called concurrently. By default, log/slog receives them.
	Warn func(error)
	// Transport, if not nil, replaces the default HTTP transport. CAFile is then ignored.
	Transport http.RoundTripper
}

// Format implements fmt.Formatter. It leaves out the token, and any password in Address.
func (o Options) Format(f fmt.State, _ rune) {
	nodes, _ := brokerhttp.ParseAddresses(o.Address)
	var addresses []string
	for _, node := range nodes {
		addresses = append(addresses, node.Redacted())
	}
	fmt.Fprintf(f, "{Address:%s Token:%s Tenant:%s CAFile:%s}",
		strings.Join(addresses, ","), secret.Mask, o.Tenant, o.CAFile)
}

// Client sends requests to a cluster. Create it with New. It is safe for concurrent use, and need not be closed.
type Client brokerhttp.Conn

// New returns a client. It does not connect, so it fails only for an invalid Address or CAFile.
func New(opts Options) (*Client, error) {
	o := brokerhttp.Options{
		Address:   opts.Address,
		Token:     secret.String(opts.Token),
		Tenant:    opts.Tenant,
		CAFile:    opts.CAFile,
		Warn:      opts.Warn,
		Transport: opts.Transport,
	}
	if opts.NewToken != nil {
		o.NewToken = func(ctx context.Context) (secret.String, error) {
			token, err := opts.NewToken(ctx)
			return secret.String(token), err
		}
	}
	conn, err := brokerhttp.New(o)
	return (*Client)(conn), err
}

func (c *Client) conn() *brokerhttp.Conn { return (*brokerhttp.Conn)(c) }

// Format implements fmt.Formatter. It prints the address of the current node, and no secret.
func (c *Client) Format(f fmt.State, verb rune) { c.conn().Format(f, verb) }

// Error is a response with a status other than 2xx. Its fields are:
//
//	Status     int           // the HTTP status
//	Code       protocol.Code // a string such as "storage_full" (docs/reference/api.md), or ""
//	Message    string        // what is wrong, and what to do
//	RetryAfter time.Duration // how long the broker asks the client to wait, or 0
type Error = brokerhttp.Error
