package abuse

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// kafkaRequest is an encoded request. Clients share it, so that their memory and CPU time do not
// disturb the measurement.
type kafkaRequest struct {
	kmsg.Request
	frame []byte
}

func encodeKafka(req kmsg.Request) kafkaRequest {
	return kafkaRequest{Request: req, frame: kmsg.NewRequestFormatter().AppendRequest(nil, req, 0)}
}

// kafkaConn is a tenant's connection to the Kafka listener. It connects when it is used, and again
// after an error. Unlike a client library, it never splits, delays or repeats a request.
type kafkaConn struct {
	addr, apiKey string
	patience     time.Duration
	socket       net.Conn
}

func (a *abuser) kafkaConn(tenant int, patience time.Duration) *kafkaConn {
	apiKey := strings.TrimPrefix(a.headers[tenant].Get("Authorization"), "Bearer ")
	return &kafkaConn{addr: a.kafkaAddr, apiKey: apiKey, patience: patience}
}

func (c *kafkaConn) connect() (err error) {
	if c.socket, err = net.Dial("tcp", c.addr); err != nil || c.apiKey == "" {
		return err
	}
	return c.do(&kmsg.SASLHandshakeRequest{Version: 1, Mechanism: "PLAIN"},
		&kmsg.SASLAuthenticateRequest{SASLAuthBytes: []byte("\x00queen\x00" + c.apiKey)})
}

func (c *kafkaConn) close() {
	if c.socket != nil {
		_ = c.socket.Close()
		c.socket = nil
	}
}

func (c *kafkaConn) roundTrip(req kafkaRequest) (resp kmsg.Response, err error) {
	defer func() {
		if err != nil {
			c.close()
		}
	}()

	if c.socket == nil {
		if err := c.connect(); err != nil {
			return nil, err
		}
	}

	_ = c.socket.SetDeadline(time.Now().Add(c.patience)) // if this fails, so does the write
	if _, err := c.socket.Write(req.frame); err != nil {
		return nil, err
	}

	var size uint32
	if err := binary.Read(c.socket, binary.BigEndian, &size); err != nil {
		return nil, err
	}
	frame := make([]byte, size)
	if _, err := io.ReadFull(c.socket, frame); err != nil {
		return nil, err
	}

	resp = req.ResponseKind()
	body := frame[4:] // after the correlation id
	if resp.IsFlexible() && resp.Key() != kmsg.ApiVersions.Int16() {
		body = body[1:] // no tagged fields
	}
	return resp, resp.ReadFrom(body)
}

// do sends requests that must succeed.
func (c *kafkaConn) do(requests ...kmsg.Request) error {
	for _, req := range requests {
		resp, err := c.roundTrip(encodeKafka(req))
		if err == nil {
			err = kerr.ErrorForCode(firstErrorCode(reflect.ValueOf(resp).Elem()))
		}
		if err != nil {
			return fmt.Errorf("%s: %w", kmsg.NameForKey(req.Key()), err)
		}
	}
	return nil
}

// status is like discardResponse. A success is 200, and an error code is returned as by kafkaStatus.
func (c *kafkaConn) status(req kafkaRequest) int {
	resp, err := c.roundTrip(req)
	switch {
	case errors.Is(err, os.ErrDeadlineExceeded):
		return stillRunning
	case err != nil:
		return 0
	}
	return kafkaStatus(kerr.TypedErrorForCode(firstErrorCode(reflect.ValueOf(resp).Elem())))
}

// kafkaStatus negates an error code, to tell it from an HTTP status.
func kafkaStatus(code *kerr.Error) int {
	switch code {
	case nil:
		return http.StatusOK
	case kerr.UnknownServerError:
		return http.StatusInternalServerError
	}
	return -int(code.Code)
}

// firstErrorCode returns the error code of a response, or else of its first topic, partition or group.
func firstErrorCode(v reflect.Value) (code int16) {
	for i := 0; v.Kind() == reflect.Struct && i < v.NumField() && code == 0; i++ {
		field := v.Field(i)
		if v.Type().Field(i).Name == "ErrorCode" {
			code = int16(field.Int())
		} else if field.Kind() == reflect.Slice && field.Len() > 0 {
			code = firstErrorCode(field.Index(0))
		}
	}
	return code
}

// kafkaClients is like clients. The caller must call disconnect after the attack.
func (a *abuser) kafkaClients(ctx context.Context, c abuseCase) (clients []func() (int, error), disconnect func()) {
	var requests []kafkaRequest
	for _, req := range c.kafka() {
		requests = append(requests, encodeKafka(req))
	}
	var conns []*kafkaConn
	for i := range max(abuseClients, len(requests)) {
		conn := a.kafkaConn(0, abusePatience)
		conns = append(conns, conn)
		clients = append(clients, func() (int, error) { return conn.status(requests[i%len(requests)]), ctx.Err() })
	}
	return clients, func() {
		for _, conn := range conns {
			conn.close()
		}
	}
}

// longestKafkaWait is like longestWait, for a consumer of the second tenant that commits offsets. A
// push would not notice if the group coordinator stalled. After the attack, the tenant must also
// still have room for a new member.
//
// A full port closes connections between two requests, to give new clients a turn. So if mayFillPort
// is set, the consumer connects again, which counts as waiting.
func (a *abuser) longestKafkaWait(ctx context.Context, stop <-chan struct{}, mayFillPort bool) (time.Duration, error) {
	conn := a.kafkaConn(1, time.Minute)
	defer conn.close()
	send := func(req kmsg.Request) error {
		err := conn.do(req)
		if mayFillPort && conn.socket == nil {
			return conn.do(req)
		}
		return err
	}
	longest, err := longestWait(ctx, stop, func() error { return send(commitRequest("victim", 0, 1, "")) })
	if err != nil {
		return longest, err
	}
	join := joinRequest(fmt.Sprint("victim", time.Now().UnixNano()), 1, 100)
	join.RebalanceTimeoutMillis = 1 // do not wait for more members
	return longest, send(join)
}

// checkKafkaCases fails if the listener offers a request that has no case.
func (a *abuser) checkKafkaCases() error {
	conn := a.kafkaConn(0, time.Minute)
	defer conn.close()
	resp, err := conn.roundTrip(encodeKafka(&kmsg.ApiVersionsRequest{}))
	if err != nil {
		return err
	}
	cases := a.cases()
	for _, offered := range resp.(*kmsg.ApiVersionsResponse).ApiKeys {
		name := "Kafka " + kmsg.NameForKey(offered.ApiKey)
		if !slices.ContainsFunc(cases, func(c abuseCase) bool { return c.request == name }) {
			err = errors.Join(err, fmt.Errorf("add a case for %s to kafka_cases_test.go", name))
		}
	}
	return err
}
