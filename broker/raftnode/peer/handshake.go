package peer

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
)

// The handshake:
//
//	server: "QPEER", version, nonce[32]
//	client: kind, nonce[32], clusterID[16], len+client ID, len+expected server ID, proof[32]
//	server: result, clusterID[16], proof[32]
//
// The kind byte also carries a cluster version (kindBits).
//
// A proof is an HMAC-SHA256, keyed with the token, over the sender's role ("dialler" or
// "acceptor"), both nonces, both node IDs, the kind and the sender's cluster ID. A proof is
// therefore valid for one stream in one direction. The token itself is never sent.
const (
	handshakeMagic   = "QPEER"
	handshakeVersion = 11
	nonceLen         = 32
	clusterIDLen     = 16
	maxNodeIDLen     = 255
)

// Kind identifies the traffic that a stream carries.
type Kind byte

// The kinds of streams.
const (
	Raft    Kind = 1 // raft RPCs
	Forward Kind = 2 // HTTP: commands and membership changes for the leader
	Probe   Kind = 3 // handshake only, to learn the server's cluster ID
)

// kindBits is the number of low bits that hold the Kind in the first byte of a hello. The other
// bits hold v-1, where v is the cluster version that the server must support.
const kindBits = 3

// maxVersion is the highest cluster version that fits into a hello.
const maxVersion = 1 << (8 - kindBits)

// Reasons why a peer cannot be a member of this node's cluster.
var (
	ErrTooOld = errors.New(
		"peer runs an older version of queen that does not support the cluster version: upgrade it")
	ErrUnsupportedBuild = errors.New(
		"peer runs a build that is too old for a rolling upgrade: stop all such nodes, and upgrade them together")
	ErrWrongCluster = errors.New(
		"peer belongs to another cluster, or only one of the two nodes has been through a recovery")
)

// Handshake results.
const (
	resultOK           = 0
	resultBadProof     = 1
	resultWrongNode    = 2
	resultWrongCluster = 3
	resultBadKind      = 4
)

var errOtherRelease = errors.New("run the same release on both")

// TokenError means that two nodes do not accept each other's raft token.
type TokenError string

func (e TokenError) Error() string { return string(e) }

const errBadProof = TokenError(
	"peer failed authentication: QUEEN_RAFT_TOKEN must be the same on every node, and all or none must use TLS")

const errTokenRejected = TokenError("peer rejected this node's token: QUEEN_RAFT_TOKEN must be the same on every node")

// IsRejected reports whether a dial has failed although it has reached a running node: the two nodes differ
// in their cluster, their token, their release or their TLS settings. A peer that hangs counts too, because
// a peer that expects TLS is just as silent.
func IsRejected(err error) bool {
	alert, isNetError := errors.AsType[*net.OpError](err)
	isTLS := (isNetError && alert.Op == "remote error") || errors.As(err, new(tls.RecordHeaderError)) ||
		errors.As(err, new(*tls.CertificateVerificationError))
	return isTLS || errors.Is(err, ErrWrongCluster) || errors.As(err, new(TokenError)) ||
		errors.Is(err, errOtherRelease) || errors.Is(err, ErrUnsupportedBuild) || errors.As(err, new(silentError))
}

// silentError means that a peer has accepted the connection, but has not finished the handshake in time.
// The peer hangs, or it expects TLS and this node does not use it.
type silentError struct{ error }

func (e silentError) Error() string {
	return e.error.Error() + " (it accepts connections, but hangs or has other QUEEN_RAFT_TLS_* settings)"
}

// Unwrap returns the cause of the timeout.
func (e silentError) Unwrap() error { return e.error }

// resultError returns the error for a result.
func resultError(result byte) error {
	switch result {
	case resultOK:
		return nil
	case resultBadProof:
		return errTokenRejected
	case resultWrongNode:
		return errors.New("a different node is listening at this address")
	case resultWrongCluster:
		return ErrWrongCluster
	case resultBadKind:
		return ErrTooOld
	}
	return fmt.Errorf("peer rejected the handshake (code %d)", result)
}

// hello is the client's message.
type hello struct {
	kind      Kind
	version   int // the cluster version that the server must support; 0 means 1
	nonce     [nonceLen]byte
	clusterID [clusterIDLen]byte
	from, to  string
}

func (h hello) kindByte() byte { return byte(h.kind) | byte(max(h.version-1, 0))<<kindBits }

func (h hello) proof(token string, side string, serverNonce [nonceLen]byte, clusterID [clusterIDLen]byte) []byte {
	m := hmac.New(sha256.New, []byte(token))
	for _, part := range [][]byte{
		[]byte(side), serverNonce[:], h.nonce[:], {h.kindByte(), byte(len(h.from)), byte(len(h.to))}, []byte(h.from),
		[]byte(h.to), clusterID[:],
	} {
		m.Write(part)
	}
	return m.Sum(nil)
}

// clientHandshake is the client's side of the handshake. It returns the server's cluster ID.
func clientHandshake(c io.ReadWriter, token string, h hello) (clusterID [clusterIDLen]byte, err error) {
	if len(h.from) > maxNodeIDLen || len(h.to) > maxNodeIDLen {
		return clusterID, fmt.Errorf("node ID is longer than %d bytes", maxNodeIDLen)
	}

	var challenge [len(handshakeMagic) + 1 + nonceLen]byte
	if _, err := io.ReadFull(c, challenge[:]); errors.Is(err, io.EOF) {
		return clusterID, errors.New("peer closed the connection before the handshake: " +
			"it is shutting down or expects TLS (set QUEEN_RAFT_TLS_CERT on all nodes or none)")
	} else if err != nil {
		return clusterID, err
	}
	if string(challenge[:len(handshakeMagic)]) != handshakeMagic {
		return clusterID, errors.New("peer is not a queen node")
	}
	if v := challenge[len(handshakeMagic)]; v != handshakeVersion {
		return clusterID, fmt.Errorf("peer uses handshake version %d, this node uses %d: %w",
			v, handshakeVersion, errOtherRelease)
	}

	var serverNonce [nonceLen]byte
	copy(serverNonce[:], challenge[len(handshakeMagic)+1:])
	if _, err := rand.Read(h.nonce[:]); err != nil {
		return clusterID, err
	}

	out := append([]byte{h.kindByte()}, h.nonce[:]...)
	out = append(out, h.clusterID[:]...)
	for _, id := range []string{h.from, h.to} {
		out = append(append(out, byte(len(id))), id...)
	}
	if _, err := c.Write(append(out, h.proof(token, "dialler", serverNonce, h.clusterID)...)); err != nil {
		return clusterID, err
	}

	var reply [1 + clusterIDLen + sha256.Size]byte
	if _, err := io.ReadFull(c, reply[:]); err != nil {
		return clusterID, err
	}
	if err := resultError(reply[0]); err != nil {
		return clusterID, err
	}

	copy(clusterID[:], reply[1:])
	if subtle.ConstantTimeCompare(reply[1+clusterIDLen:], h.proof(token, "acceptor", serverNonce, clusterID)) != 1 {
		return clusterID, errBadProof
	}
	if !clusterIDsMatch(clusterID, h.clusterID) {
		return clusterID, resultError(resultWrongCluster)
	}
	return clusterID, nil
}

// serverHandshake performs the server side of the handshake. It sends the reason for a rejection,
// so that the client can log it.
//
// If the error is errBadProof, no result has been sent yet. The caller sends it with rejectProof,
// and may delay that call.
func serverHandshake(c io.ReadWriter, o Options) (hello, error) {
	token := o.Token
	clusterID := o.ClusterID()
	var nonce [nonceLen]byte
	if _, err := rand.Read(nonce[:]); err != nil {
		return hello{}, err
	}
	if _, err := c.Write(append(append([]byte(handshakeMagic), handshakeVersion), nonce[:]...)); err != nil {
		return hello{}, err
	}

	h, proof, err := readHello(c)
	if err != nil {
		return h, err
	}

	result := byte(resultOK)
	switch {
	case subtle.ConstantTimeCompare(proof, h.proof(token, "dialler", nonce, h.clusterID)) != 1:
		return h, errBadProof
	case h.kind != Raft && h.kind != Forward && h.kind != Probe:
		result = resultBadKind
		err = fmt.Errorf("unknown stream kind %d", h.kind)
	case h.version > o.MaxVersion:
		result = resultBadKind
		err = fmt.Errorf("peer asks for cluster version %d, this build supports up to %d: upgrade this node",
			h.version, o.MaxVersion)
	case h.to != o.Self.ID:
		result = resultWrongNode
		err = fmt.Errorf("peer expected node %s, but this is node %s", h.to, o.Self.ID)
	case !clusterIDsMatch(clusterID, h.clusterID),
		h.kind == Raft && h.clusterID == [clusterIDLen]byte{} && o.Recovered != nil && o.Recovered():
		result = resultWrongCluster
		err = ErrWrongCluster
	}

	out := append([]byte{result}, clusterID[:]...)
	out = append(out, h.proof(token, "acceptor", nonce, clusterID)...)
	if _, werr := c.Write(out); err == nil {
		err = werr
	}
	return h, err
}

// rejectProof tells a client that its proof is wrong, and reveals nothing else.
func rejectProof(c io.Writer) {
	reply := [1 + clusterIDLen + sha256.Size]byte{resultBadProof}
	_, _ = c.Write(reply[:]) // the connection is closed in any case
}

func readHello(c io.Reader) (h hello, proof []byte, err error) {
	var head [1 + nonceLen + clusterIDLen]byte
	if _, err := io.ReadFull(c, head[:]); err != nil {
		return h, nil, err
	}
	h.kind = Kind(head[0] & (1<<kindBits - 1))
	h.version = int(head[0]>>kindBits) + 1
	copy(h.nonce[:], head[1:])
	copy(h.clusterID[:], head[1+nonceLen:])

	for _, dst := range []*string{&h.from, &h.to} {
		var n [1]byte
		if _, err := io.ReadFull(c, n[:]); err != nil {
			return h, nil, err
		}
		id := make([]byte, n[0])
		if _, err := io.ReadFull(c, id); err != nil {
			return h, nil, err
		}
		*dst = string(id)
	}

	proof = make([]byte, sha256.Size)
	_, err = io.ReadFull(c, proof)
	return h, proof, err
}

// clusterIDsMatch reports whether two nodes may belong to one cluster. A cluster ID of zeros is not
// known yet and matches any other ID.
func clusterIDsMatch(a, b [clusterIDLen]byte) bool {
	var none [clusterIDLen]byte
	return a == b || a == none || b == none
}
