package sasl

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/usererr"
)

// The mechanisms that are built in.
const (
	Plain       = "PLAIN"
	SCRAMSHA256 = "SCRAM-SHA-256"
	SCRAMSHA512 = "SCRAM-SHA-512"
	OAuthBearer = "OAUTHBEARER"
)

// Config is the internal form of mq.SASLConfig, which documents the fields.
type Config struct {
	Mechanisms    []string
	PlainUsers    map[string]string
	PlainPassword func(user string) (password string, ok bool)
	CheckPassword func(ctx context.Context, user, password string) error
	SCRAMUsers    map[string]string
	SCRAMPassword func(user string) (password string, ok bool)
	OAuth         *OAuthConfig
	Custom        map[string]func() func(ctx context.Context, message []byte) (answer []byte, user string, err error)
	SessionMax    time.Duration
}

// available returns the configured mechanisms, sorted.
func (c *Config) available() []string {
	all := []string{SCRAMSHA256, SCRAMSHA512}
	for name, begin := range c.Custom {
		if begin != nil {
			all = append(all, name)
		}
	}
	if c.PlainUsers != nil || c.PlainPassword != nil || c.CheckPassword != nil {
		all = append(all, Plain)
	}
	if c.OAuth != nil {
		all = append(all, OAuthBearer)
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// ErrUnsignedExposed refuses a listener that takes unsigned tokens from other machines.
var ErrUnsignedExposed = errors.New("with unsigned tokens, a client on another machine could be any user: " +
	"listen on loopback, or set OAuth.JWKSURL (sasl.oauthbearer.jwks.endpoint.url)")

// Enabled returns the mechanisms that clients may use.
func (c *Config) Enabled() []string {
	if len(c.Mechanisms) > 0 {
		return c.Mechanisms
	}
	return c.available()
}

// TakesUnsignedTokens reports whether clients may log in with unsigned tokens, with which any client can be any user.
// c may be nil.
func (c *Config) TakesUnsignedTokens() bool {
	return c != nil && c.OAuth != nil && c.OAuth.Unsigned && slices.Contains(c.Enabled(), OAuthBearer)
}

// Validate returns all errors in the configuration, joined.
func (c *Config) Validate() error {
	var errs []error
	for _, name := range c.Mechanisms {
		if !slices.Contains(c.available(), name) {
			errs = append(errs, fmt.Errorf("mechanism %.60q is not set up: PLAIN needs users, OAUTHBEARER a way to check tokens, and others than SCRAM-SHA-256 and SCRAM-SHA-512 are not built in", name))
		}
	}
	for _, users := range []map[string]string{c.PlainUsers, c.SCRAMUsers} {
		for _, user := range slices.Sorted(maps.Keys(users)) {
			if user == "" || users[user] == "" {
				errs = append(errs, fmt.Errorf("user %.100q has an empty name or password", user))
			}
		}
	}
	if c.SessionMax < 0 {
		errs = append(errs, fmt.Errorf("SessionMax is %v, want 0 or more", c.SessionMax))
	}
	if c.OAuth != nil {
		errs = append(errs, c.OAuth.validate())
	}
	return errors.Join(errs...)
}

// Server checks the logins of one listener. Its methods may be called concurrently.
type Server struct {
	Config
	users  *scramUsers
	tokens *tokenChecker
}

// NewServer returns a server for a valid configuration, and loads the keys for OAUTHBEARER tokens. stored returns a
// user's configuration in the cluster, which maps mechanisms to credentials.
func NewServer(ctx context.Context, c Config, stored func(user string) map[string]string) (s *Server, err error) {
	c.Mechanisms = slices.Clone(c.Enabled())
	c.PlainUsers = maps.Clone(c.PlainUsers)
	c.Custom = maps.Clone(c.Custom)
	c.SCRAMUsers = maps.Clone(c.SCRAMUsers)
	s = &Server{Config: c}
	if s.users, err = newSCRAMUsers(&c, stored, []byte(rand.Text())); err != nil {
		return s, err
	}
	if c.OAuth != nil {
		s.tokens, err = newTokenChecker(ctx, *c.OAuth)
	}
	return s, err
}

// HasSCRAM reports whether clients may log in by SCRAM.
func (s *Server) HasSCRAM() bool {
	return slices.Contains(s.Mechanisms, SCRAMSHA256) || slices.Contains(s.Mechanisms, SCRAMSHA512)
}

// SetSaltSecret sets the secret from which the salts of unknown and of configured users are made. A stored user has one
// salt on every broker and at every start, so a salt that varied would show that its user does not exist. The caller
// sets the secret before the first login.
func (s *Server) SetSaltSecret(secret []byte) error {
	users, err := newSCRAMUsers(&s.Config, s.users.stored, secret)
	if err != nil {
		return err
	}
	s.users = users
	return nil
}

// Result is a server's response to one message.
type Result struct {
	Response []byte
	// User is set once the login has succeeded. Expiry is set if the credential expires.
	User   string
	Expiry time.Time
	// Withdrawn reports whether the login's password has since been deleted or replaced. It is nil if the server cannot
	// tell, and is safe for concurrent use.
	Withdrawn func() bool
}

// Exchange is the server's side of one login. It is called for each message, until it returns a user or an error.
type Exchange func(ctx context.Context, message []byte) (Result, error)

// Begin starts a login. It returns nil if the mechanism is not enabled.
func (s *Server) Begin(mechanism string) Exchange {
	switch {
	case !slices.Contains(s.Mechanisms, mechanism):
		return nil
	case s.Custom[mechanism] != nil:
		step := s.Custom[mechanism]()
		return func(ctx context.Context, message []byte) (r Result, err error) {
			r.Response, r.User, err = step(ctx, message)
			err = usererr.Guard(err)
			return r, err
		}
	case mechanism == Plain:
		return s.plain
	case mechanism == OAuthBearer:
		return s.tokens.begin()
	}
	return (&scramServer{SCRAM: SCRAMByName(mechanism), users: s.users}).step
}

var (
	errMalformed = errors.New("a message of the login is malformed")
	errOtherUser = errors.New("the client wants to act as another user than it logs in as")
)

func wrongPassword(user string) error {
	return fmt.Errorf("user %.100q is unknown, or the password is wrong", user)
}

// plain handles the only message of PLAIN: the authorization id, the user and the password, separated by zero bytes.
func (s *Server) plain(ctx context.Context, message []byte) (Result, error) {
	parts := strings.SplitN(string(message), "\x00", 4)
	if len(parts) != 3 || parts[1] == "" || parts[2] == "" {
		return Result{}, errMalformed
	}
	actAs := parts[0]
	user := parts[1]
	password := parts[2]
	if actAs != "" && actAs != user {
		return Result{}, errOtherUser
	}
	want, known := s.plainPassword(user)
	if !known && s.CheckPassword != nil {
		if err := usererr.Guard(s.CheckPassword(ctx, user, password)); err != nil {
			return Result{}, fmt.Errorf("user %.100q: %w", user, err)
		}
		return Result{User: user}, nil
	}

	wantHash := sha256.Sum256([]byte(want)) // comparing hashes keeps the timing from leaking the length
	gotHash := sha256.Sum256([]byte(password))
	if subtle.ConstantTimeCompare(wantHash[:], gotHash[:]) != 1 || !known {
		return Result{}, wrongPassword(user)
	}
	withdrawn := func() bool {
		present, _ := s.plainPassword(user)
		return present != want
	}
	return Result{User: user, Withdrawn: withdrawn}, nil
}

// plainPassword returns a user's current password. A withdrawn user has the empty password, which no client can send.
func (s *Server) plainPassword(user string) (password string, known bool) {
	return currentPassword(user, s.PlainUsers, s.PlainPassword)
}

// currentPassword returns the password that the hook gives a user, or else the configured one. The hook may be nil.
func currentPassword(user string, configured map[string]string, hook func(string) (string, bool)) (password string, known bool) {
	if hook != nil {
		if password, ok := hook(user); ok {
			return password, true
		}
	}
	password, known = configured[user]
	return password, known
}

var (
	escapeName   = strings.NewReplacer("=", "=3D", ",", "=2C")
	unescapeName = strings.NewReplacer("=3D", "=", "=2C", ",")
)

// cutHeader splits the GS2 header (RFC 5801) off the first message of SCRAM or OAUTHBEARER. actAs is the authorization
// id, which may be empty.
func cutHeader(message string) (actAs, rest string, ok bool) {
	// The header is "flag,[a=name],". The flags n and y both mean that the login uses no channel binding.
	parts := strings.SplitN(message, ",", 3)
	if len(parts) != 3 || (parts[0] != "n" && parts[0] != "y") {
		return "", "", false
	}
	actAs, named := strings.CutPrefix(parts[1], "a=")
	return unescapeName.Replace(actAs), parts[2], named || actAs == ""
}

// Protocol returns Kafka's name for a security protocol.
func Protocol(withTLS, withSASL bool) string {
	name := "PLAINTEXT"
	if withTLS {
		name = "SSL"
	}
	if withSASL {
		name = "SASL_" + name
	}
	return name
}
