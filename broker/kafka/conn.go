package kafka

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"runtime/debug"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rs/zerolog"
	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/semaphore"

	"queen/broker/protocol"
	"queen/broker/service"
	"queen/stages/record"
)

const (
	// idleTimeout closes a connection without requests. It is Kafka's connections.max.idle.ms.
	idleTimeout = 10 * time.Minute

	// maxRequestBytes is the size limit of every request except Produce.
	maxRequestBytes = 1 << 20
	// decodeFactor is how many times its size a request reserves for kmsg to decode it.
	decodeFactor = 32
	// maxEntries limits the topics, partitions, groups and other entries that one request names.
	maxEntries = 10_000

	// A connection holds at most maxQueued unanswered Produce requests, with at most maxQueuedBytes
	// together. A larger request, or a request of another kind, is held alone. Otherwise requests
	// could keep their memory for 30 s behind a fetch that waits.
	maxQueued      = 16
	maxQueuedBytes = 4 << 20
)

// conn is a client's connection. After the login, one goroutine reads requests, and another answers
// them in order. Reading ahead lets the second goroutine merge Produce requests. It also ends a
// waiting fetch when its client leaves, unless the client has sent another request.
type conn struct {
	server  *Server
	socket  net.Conn
	tracker Tracker
	in      *bufio.Reader
	log     zerolog.Logger
	client  atomic.Pointer[service.Client] // replaced when the session is renewed

	mechanism string     // of the login; empty if authentication is off
	sessionMu sync.Mutex // held to renew or replace session
	session   *Session

	// open ends when the connection is closed. A Produce request needs only that context, because a
	// producer with acks=0 may leave as soon as it has sent its last request.
	open  context.Context
	close context.CancelFunc
	// reading ends when no more requests will be read.
	reading     context.Context
	stopReading context.CancelFunc

	queue    chan *request
	room     *semaphore.Weighted // of maxQueuedBytes
	refusals refusals            // only used by the goroutine that answers
	clientID string              // of the request that is being answered
	library  library             // as the client's ApiVersions request says

	mu         sync.Mutex
	unanswered int
	answered   int
	idle       *time.Timer // closes the connection
}

// request is a request that has arrived.
type request struct {
	header
	call *service.Call
	body []byte // the whole frame after the API key; nil once it is no longer needed
	rest []byte // the part of body after the header
	room int64  // what the request holds of conn.room
}

// header is the header of a request.
type header struct {
	key, version  int16
	correlationID int32
	clientID      string // cut to maxNameBytes
}

func (h header) name() string { return kmsg.NameForKey(h.key) }

// serve serves a connection until it is closed.
func (s *Server) serve(socket net.Conn) {
	c := &conn{
		server: s,
		socket: socket,
		in:     bufio.NewReader(socket),
		log:    s.opts.Log.With().Stringer("client", socket.RemoteAddr()).Logger(),
		queue:  make(chan *request, maxQueued),
		room:   semaphore.NewWeighted(maxQueuedBytes),
	}
	c.refusals.now = s.opts.Now
	c.open, c.close = context.WithCancel(s.closed)
	c.tracker = s.opts.Track(socket, c.close)
	c.reading, c.stopReading = context.WithCancel(c.open)
	context.AfterFunc(c.open, func() { _ = c.tracker.Close() })
	context.AfterFunc(c.reading, func() { _ = socket.SetReadDeadline(time.Unix(1, 0)) })
	defer context.AfterFunc(s.stopping, c.stopReading)()
	c.idle = time.AfterFunc(idleTimeout, c.close)

	var goroutines sync.WaitGroup
	defer func() {
		c.idle.Stop()
		_ = socket.Close() // with TLS, this tells the client that no response was cut off
		c.close()
		goroutines.Wait()
	}()

	session := &Session{Operator: true}
	session.Principal = service.Principal{Tenant: record.DefaultTenant, Levels: []service.Access{service.AccessAdmin}}
	if s.opts.Login != nil {
		login := func() (err error) {
			session, err = c.login()
			return err
		}
		if !c.run(login) {
			return
		}
	}

	c.session = session
	defer func() { c.session.end() }() // only this goroutine replaces the session
	c.setClient(session.Principal)
	if session.Renew != nil {
		goroutines.Go(func() { c.run(c.keepSession) })
	}

	goroutines.Go(func() {
		defer close(c.queue)
		defer c.stopReading()
		c.run(c.readRequests)
	})

	if !c.run(c.answerRequests) {
		c.close()
	}
	for r := range c.queue {
		c.finish(r)
	}
}

func (c *conn) setClient(p service.Principal) {
	c.client.Store(&service.Client{
		Principal: p,
		Operator:  c.session.Operator,
		Address:   c.socket.RemoteAddr().String(),
		Conn:      c.tracker,
	})
}

// run calls work and reports whether it succeeded. A failure is logged, and so is a panic, which
// must end only this connection.
func (c *conn) run(work func() error) (ok bool) {
	defer func() {
		if p := recover(); p != nil {
			c.log.Error().Str("panic", fmt.Sprint(p)).Bytes("stack", debug.Stack()).Msg("Kafka request failed")
			c.close()
		}
	}()

	err := work()
	refusal, refused := errors.AsType[*service.Error](err)
	switch {
	case errors.As(err, new(tls.RecordHeaderError)):
		c.server.warn(&c.log, "plaintext").Msg("closing a Kafka connection, because the client does not use TLS")
	case errors.Is(err, errMalformed):
		c.server.warn(&c.log, "malformed").Err(err).Msg("closing a Kafka connection")
	case refused:
		c.server.warn(&c.log, "close "+string(refusal.Code)).Err(err).Msg("closing a Kafka connection")
	case err != nil:
		c.log.Debug().Err(err).Msg("Kafka connection ended")
	}
	return err == nil
}

// readRequests queues requests until the client leaves, or a request cannot be read.
func (c *conn) readRequests() error {
	for c.reading.Err() == nil {
		r, err := c.readRequest()
		if err != nil {
			return err
		}
		c.queue <- r // never blocks, because each request holds its part of c.room
	}
	return nil
}

// readPrefix reads the start of a frame. size is the number of bytes that follow the API key.
func (c *conn) readPrefix() (key int16, size int, err error) {
	var prefix [6]byte
	if _, err := io.ReadFull(c.in, prefix[:]); err != nil {
		return 0, 0, err
	}
	return int16(binary.BigEndian.Uint16(prefix[4:])), int(binary.BigEndian.Uint32(prefix[:])) - 2, nil
}

func (c *conn) readRequest() (_ *request, err error) {
	key, size, err := c.readPrefix()
	if err != nil {
		return nil, err
	}

	isProduce := key == kmsg.Produce.Int16()
	ctx := c.reading
	limit := maxRequestBytes
	memory := 0
	r := &request{room: maxQueuedBytes}
	if isProduce {
		r.room = int64(min(max(size, maxQueuedBytes/maxQueued), maxQueuedBytes))
		ctx = c.open
		limit = c.server.opts.MaxBody
		memory = produceMemory(size)
		defer func() { c.countClosed(err) }()
	}

	if isProduce && size > limit { // neither TLS nor HTTP begins like a Produce request
		return nil, service.Errorf(protocol.CodeTooLarge, "a Produce request has %d bytes, and QUEEN_MAX_BODY_BYTES "+
			"allows %d: send smaller records or batches, or raise the setting", size, limit)
	}
	if size < 0 || size > limit {
		return nil, malformed("%s has %d bytes, at most %d are allowed (is the client set up for TLS, "+
			"or for another protocol?)", kmsg.NameForKey(key), size, limit)
	}
	if err := c.room.Acquire(c.reading, r.room); err != nil {
		return nil, err
	}

	c.mu.Lock()
	c.unanswered++
	c.idle.Stop()
	c.tracker.Handling() // the client is not to blame while its request waits for a quota
	c.mu.Unlock()

	declared := service.Request{Size: int64(size), Stores: isProduce, Throttle: true}
	if r.call, err = c.server.opts.Service.Begin(ctx, *c.client.Load(), declared); err != nil {
		return nil, err
	}

	c.tracker.Receiving()
	r.body, err = r.call.ReadFrame(c.in, size, memory)
	c.tracker.Handling()
	if err == nil {
		r.header, r.rest, err = parseHeader(key, r.body)
	}
	if err != nil {
		r.call.End()
		return nil, err
	}
	return r, nil
}

// parseHeader splits the part of a frame that follows the API key.
func parseHeader(key int16, frame []byte) (h header, rest []byte, err error) {
	in := kbin.Reader{Src: frame}
	h = header{key: key, version: in.Int16(), correlationID: in.Int32()}
	clientID := in.Span(max(int(in.Int16()), 0))
	h.clientID = strings.ToValidUTF8(string(clientID[:min(len(clientID), maxNameBytes)]), "")

	req := kmsg.RequestForKey(key)
	if req == nil {
		return h, nil, malformed("unknown API key %d", key)
	}
	req.SetVersion(h.version)
	if req.IsFlexible() {
		kmsg.SkipTags(&in)
	}
	if !in.Ok() {
		return h, nil, malformed("the header of %s is cut off", h.name())
	}
	return h, in.Src, nil
}

// answerRequests answers the queued requests in order, until the queue is closed.
func (c *conn) answerRequests() error {
	for r := range c.queue {
		err := c.open.Err()
		switch {
		case err != nil:
			c.finish(r)
		case r.key == kmsg.Produce.Int16():
			err = c.answerProduce(r)
		default:
			err = c.answer(r)
		}
		if err != nil {
			return err
		}
	}
	return c.open.Err()
}

// answer answers a request other than Produce, and finishes it.
func (c *conn) answer(r *request) error {
	defer c.finish(r)
	if err := r.call.Reserve(decodeFactor * len(r.rest)); err != nil {
		return err
	}

	h := r.header
	c.clientID = h.clientID
	handle, req, err := c.decode(h, r.rest)
	r.body = nil // a fetch must not keep its bytes while it waits
	r.rest = nil
	if err != nil {
		return err
	}

	resp, err := handle(c, r.call, req)
	if err != nil {
		return fmt.Errorf("%s: %w", h.name(), err)
	}

	var frame []byte
	if fetched, ok := resp.(*fetchResponse); ok {
		frame = appendResponse(r.call.Buffer(fetched.maxSize()), h, resp)
		r.call.Recycle(fetched.buffer)
		defer r.call.Recycle(frame)
	} else {
		frame = appendResponse(nil, h, resp)
	}

	if err := r.call.HoldResponse(cap(frame)); err != nil {
		return err
	}
	_, err = c.socket.Write(frame)
	return err
}

// appendResponse appends the frame of a response.
func appendResponse(dst []byte, h header, resp kmsg.Response) []byte {
	start := len(dst)
	dst = kbin.AppendInt32(append(dst, 0, 0, 0, 0), h.correlationID)
	// A client cannot know the version of an ApiVersions response, so that header never has tags.
	if resp.IsFlexible() && h.key != kmsg.ApiVersions.Int16() {
		dst = append(dst, 0)
	}
	dst = resp.AppendTo(dst)
	binary.BigEndian.PutUint32(dst[start:], uint32(len(dst)-start-4))
	return dst
}

// finish releases what a request holds.
func (c *conn) finish(r *request) {
	r.call.End()
	defer c.room.Release(r.room) // last, so that a connection is idle between two fetches
	c.mu.Lock()
	defer c.mu.Unlock()

	c.unanswered--
	c.answered++
	if c.unanswered > 0 || c.reading.Err() != nil {
		return
	}
	c.idle.Reset(idleTimeout)

	// Every connection starts with ApiVersions, so giving way earlier would let no client do work.
	const maxPreparations = 10
	hadTurn := r.key == kmsg.Produce.Int16() || r.key == kmsg.Fetch.Int16() || c.answered > maxPreparations
	if !c.tracker.Idle() && hadTurn {
		c.stopReading()
	}
}
