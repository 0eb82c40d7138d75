package sasl

import (
	"context"
	"crypto/hmac"
	"crypto/subtle"
	"fmt"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/hashing"
)

// This file is the client's side of SCRAM (RFC 5802). scram.go describes the four messages and their attributes.

// saltedPassword is a password hashed with a server's salt and iteration count.
type saltedPassword struct {
	input  saltingInput
	hashed []byte
}

type saltingInput struct {
	password, salt string
	iterations     int
}

// scram performs the client's side of SCRAM. It also verifies that the server knows the password.
func (c *Client) scram(ctx context.Context, m *SCRAM, nonce string, exchange func([]byte) ([]byte, error)) error {
	const header = "n,," // no channel binding, and no authorization id
	bare := "n=" + escapeName.Replace(c.User) + ",r=" + nonce
	response, err := exchange([]byte(header + bare))
	if err != nil {
		return err
	}
	challenge, err := parseChallenge(string(response), nonce)
	if err != nil {
		return err
	}
	salted, err := c.saltPassword(ctx, m, challenge)
	if err != nil {
		return err
	}

	withoutProof := "c=" + b64.EncodeToString([]byte(header)) + ",r=" + challenge.nonce
	authMessage := bare + "," + string(response) + "," + withoutProof
	credential := m.Credential(salted, challenge.salt, challenge.iterations)
	proof := m.clientKey(salted)
	subtle.XORBytes(proof, proof, m.mac(credential.StoredKey, authMessage))
	if response, err = exchange(b64.AppendEncode([]byte(withoutProof+",p="), proof)); err != nil {
		return err
	}

	wantSignature := b64.AppendEncode(nil, m.mac(credential.ServerKey, authMessage))
	if v, ok := attributes(string(response), "v"); !ok || !hmac.Equal([]byte(v[0]), wantSignature) {
		return failed("the broker has not proved that it knows the password")
	}
	return nil
}

// scramChallenge is the server's first message.
type scramChallenge struct {
	nonce      string // the client's nonce, extended by the server
	salt       []byte
	iterations int
}

func parseChallenge(message, clientNonce string) (scramChallenge, error) {
	v, ok := attributes(message, "r", "s", "i") // nonce, salt, iterations
	extendsNonce := ok && strings.HasPrefix(v[0], clientNonce) && v[0] != clientNonce
	if !extendsNonce {
		return scramChallenge{}, failed("the broker's first response is malformed, or belongs to another login")
	}
	salt, err := b64.DecodeString(v[1])
	iterations, _ := strconv.Atoi(v[2])
	if err != nil || iterations < IterationsMin || iterations > askedIterationsMax {
		return scramChallenge{}, failed(fmt.Sprintf("the broker's salt is malformed, or its %.20q iterations are not %d to %d", v[2], IterationsMin, askedIterationsMax))
	}
	return scramChallenge{nonce: v[0], salt: salt, iterations: iterations}, nil
}

// saltPassword hashes the client's password as a challenge demands. Hashing is slow, so the last result is cached.
func (c *Client) saltPassword(ctx context.Context, m *SCRAM, challenge scramChallenge) ([]byte, error) {
	input := saltingInput{password: c.password(), salt: string(challenge.salt), iterations: challenge.iterations}
	if cached := c.salted.Load(); cached != nil && cached.input == input {
		return cached.hashed, nil
	}

	// Gateways check their clients' passwords by logging in with them, so hashing.Do bounds the concurrent hashes.
	salted := &saltedPassword{input: input}
	err := hashing.Do(ctx, func() (err error) {
		salted.hashed, err = m.Salted(input.password, challenge.salt, challenge.iterations)
		return err
	})
	if err != nil {
		return nil, err
	}
	c.salted.Store(salted)
	return salted.hashed, nil
}
