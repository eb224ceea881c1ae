package peer

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"errors"
	"fmt"
	"io"
)

// The greeting (docs/formats.md section 9):
//
//	acceptor: "QPEER" version nonce[32]
//	dialler:  kind, nonce[32], seed[16], len+id of the dialler, len+id of the wanted node, proof[32]
//	acceptor: result, seed[16], proof[32]
//
// A proof is an HMAC-SHA256 with the token as key, over a word for the side, both nonces, both ids,
// the kind and the side's seed. So it is valid for one stream in one direction. The token itself is
// never sent.
const (
	handshakeMagic   = "QPEER"
	handshakeVersion = 1
	nonceLen         = 32
	clusterIDLen     = 16
	maxNodeIDLen     = 255
)

// Kind is the kind of a stream: what it carries.
type Kind byte

// The kinds of streams.
const (
	Raft    Kind = 1 // raft's own calls
	Forward Kind = 2 // HTTP: commands and membership changes for the leader
	Probe   Kind = 3 // nothing more: the greeting already tells whether the acceptor has heard of a cluster
)

// results of a greeting
const (
	resultOK           = 0
	resultBadProof     = 1
	resultWrongNode    = 2
	resultWrongCluster = 3
	resultBadKind      = 4
	resultNoClusterID  = 5
)

var errNoClusterID = errors.New("it knows of a cluster and not of its seed yet: it has to reach a leader first")

var errBadProof = errors.New(
	"it does not know the cluster's token, or has another one: QUEEN_RAFT_TOKEN must be the same on every node")

// resultError returns the error for a result.
func resultError(result byte) error {
	switch result {
	case resultOK:
		return nil
	case resultBadProof:
		return errors.New("it refuses this node's token: QUEEN_RAFT_TOKEN must be the same on every node")
	case resultWrongNode:
		return errors.New("another node answers at that address")
	case resultWrongCluster:
		return errors.New("it belongs to another cluster")
	case resultNoClusterID:
		return errNoClusterID
	case resultBadKind:
		return errors.New("it does not know this kind of stream: it may be of an older version")
	}
	return fmt.Errorf("it refuses the stream (%d)", result)
}

// hello is the dialler's message.
type hello struct {
	kind      Kind
	nonce     [nonceLen]byte
	clusterID [clusterIDLen]byte
	from, to  string
}

func (h hello) proof(token string, side string, serverNonce [nonceLen]byte, clusterID [clusterIDLen]byte) []byte {
	m := hmac.New(sha256.New, []byte(token))
	for _, part := range [][]byte{
		[]byte(side), serverNonce[:], h.nonce[:], {byte(h.kind), byte(len(h.from)), byte(len(h.to))}, []byte(h.from),
		[]byte(h.to), clusterID[:],
	} {
		m.Write(part)
	}
	return m.Sum(nil)
}

// clientHandshake is the dialler's side of the greeting. It returns the acceptor's seed.
func clientHandshake(c io.ReadWriter, token string, h hello) (clusterID [clusterIDLen]byte, err error) {
	if len(h.from) > maxNodeIDLen || len(h.to) > maxNodeIDLen {
		return clusterID, fmt.Errorf("a node id of over %d bytes", maxNodeIDLen)
	}
	var challenge [len(handshakeMagic) + 1 + nonceLen]byte
	if _, err := io.ReadFull(c, challenge[:]); errors.Is(err, io.EOF) {
		return clusterID, errors.New("it closed the stream without a word: it stops, or it waits for TLS, " +
			"which all nodes speak (QUEEN_RAFT_TLS_CERT) or none")
	} else if err != nil {
		return clusterID, err
	}
	if string(challenge[:len(handshakeMagic)]) != handshakeMagic {
		return clusterID, errors.New("no queen node answers there")
	}
	if v := challenge[len(handshakeMagic)]; v != handshakeVersion {
		return clusterID, fmt.Errorf("it greets in version %d, this node in version %d", v, handshakeVersion)
	}
	var serverNonce [nonceLen]byte
	copy(serverNonce[:], challenge[len(handshakeMagic)+1:])
	if _, err := rand.Read(h.nonce[:]); err != nil {
		return clusterID, err
	}
	out := append([]byte{byte(h.kind)}, h.nonce[:]...)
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

// serverHandshake is the acceptor's side of the greeting. It sends the reason of a refusal, so that
// it appears in the other node's log. begun says that there is a cluster: while this node does not
// know its seed, an Ask is refused, so that the asking node does not conclude that there is no
// cluster.
func serverHandshake(
	c io.ReadWriter, token, self string, clusterID [clusterIDLen]byte, bootstrapped bool,
) (hello, error) {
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
		result = resultBadProof
		err = errBadProof
	case h.kind != Raft && h.kind != Forward && h.kind != Probe:
		result, err = resultBadKind, fmt.Errorf("a stream of kind %d", h.kind)
	case h.to != self:
		result, err = resultWrongNode, fmt.Errorf("it looks for node %s here, and this is node %s", h.to, self)
	case !clusterIDsMatch(clusterID, h.clusterID):
		result, err = resultWrongCluster, errors.New("it belongs to another cluster")
	case bootstrapped && h.kind == Probe && clusterID == [clusterIDLen]byte{}:
		result = resultNoClusterID
		err = errNoClusterID
	}
	out := append([]byte{result}, clusterID[:]...)
	if result == resultBadProof { // tell a stranger nothing
		out = append(make([]byte, 0, cap(out)), result)
		out = append(out, make([]byte, clusterIDLen+sha256.Size)...)
	} else {
		out = append(out, h.proof(token, "acceptor", nonce, clusterID)...)
	}
	if _, werr := c.Write(out); err == nil {
		err = werr
	}
	return h, err
}

func readHello(c io.Reader) (h hello, proof []byte, err error) {
	var head [1 + nonceLen + clusterIDLen]byte
	if _, err := io.ReadFull(c, head[:]); err != nil {
		return h, nil, err
	}
	h.kind = Kind(head[0])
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

// clusterIDsMatch says whether two nodes may belong to one cluster. A seed of zeros is not known
// yet and matches any other.
func clusterIDsMatch(a, b [clusterIDLen]byte) bool {
	var none [clusterIDLen]byte
	return a == b || a == none || b == none
}
