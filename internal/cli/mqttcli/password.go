package mqttcli

import (
	"context"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha512"
	"crypto/subtle"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"

	"golang.org/x/term"

	"github.com/vivarium-go/vivarium/internal/base/properties"
	"github.com/vivarium-go/vivarium/internal/cli/cmdline"
	"github.com/vivarium-go/vivarium/internal/cli/gatewayfile"
)

const (
	// iterationsDefault is low, some milliseconds for a login, because all devices log in at once when a gateway
	// restarts.
	iterationsDefault = 10_000
	iterationsMax     = 1_000_000
	saltBytes         = 12 // Mosquitto 2.0 reads no other length
	passwordBytesMax  = 65_535
)

// hash is a password after PBKDF2 with HMAC-SHA-512. Its text is that of mosquitto_passwd, $7$ITERATIONS$SALT$KEY, with
// the last two in base64.
type hash struct {
	iterations int
	salt, key  []byte
}

func newHash(password string, iterations int) (h hash, err error) {
	h = hash{iterations: iterations, salt: make([]byte, saltBytes)}
	rand.Read(h.salt)
	h.key, err = h.derive(password)
	return h, err
}

func (h hash) derive(password string) ([]byte, error) {
	return pbkdf2.Key(sha512.New, password, h.salt, h.iterations, sha512.Size)
}

func (h hash) matches(password string) bool {
	key, err := h.derive(password)
	return err == nil && subtle.ConstantTimeCompare(key, h.key) == 1
}

func (h hash) String() string {
	return fmt.Sprintf("$7$%d$%s$%s", h.iterations, base64.StdEncoding.EncodeToString(h.salt), base64.StdEncoding.EncodeToString(h.key))
}

// parseHash does not repeat the text in its errors, because that may be a password.
func parseHash(text string) (h hash, err error) {
	rest, ok := strings.CutPrefix(text, "$7$")
	if !ok {
		return h, errors.New("the password is not a hash that begins with $7$: vivarium mqtt-user NAME prints the line")
	}
	damaged := errors.New("the password's hash is damaged or cut off: vivarium mqtt-user NAME prints a new line")
	parts := strings.Split(rest, "$")
	if len(parts) != 3 {
		return h, damaged
	}
	if h.iterations, err = strconv.Atoi(parts[0]); err != nil || h.iterations < 1 || h.iterations > iterationsMax {
		return h, fmt.Errorf("the iterations of the password's hash are not between 1 and %d", iterationsMax)
	}
	if h.salt, err = base64.StdEncoding.DecodeString(parts[1]); err != nil || len(h.salt) == 0 {
		return h, damaged
	}
	if h.key, err = base64.StdEncoding.DecodeString(parts[2]); err != nil || len(h.key) != sha512.Size {
		return h, damaged
	}
	return h, nil
}

// User prints a user's line for the file of -mqtt-config. It reads the password from the terminal or standard input.
func User(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	args, err := cmdline.Arguments("mqtt-user", "NAME\nThe password is read from the terminal, or is the one line of standard input.", args, stderr)
	if err != nil {
		return err
	}
	if len(args) != 1 {
		return fmt.Errorf("%w: mqtt-user NAME, with the password on standard input", cmdline.ErrUsage)
	}

	name, err := quoteName(args[0])
	if err != nil {
		return fmt.Errorf("%w: %w", cmdline.ErrUsage, err)
	}

	password, err := awaitPassword(ctx, os.Stdin, stderr)
	if err != nil {
		return err
	}

	h, err := newHash(password, iterationsDefault)
	if err != nil {
		return err
	}
	_, err = fmt.Fprintf(stdout, "%suser %s %s\n", separator(stdout), name, h)
	return err
}

// separator returns a line feed if out is a regular file that is not empty, because its last line may be unterminated.
func separator(out io.Writer) string {
	if file, ok := out.(*os.File); ok {
		if info, err := file.Stat(); err == nil && info.Mode().IsRegular() && info.Size() > 0 {
			return "\n"
		}
	}
	return ""
}

// quoteName returns a user's name as a word of the file.
func quoteName(name string) (string, error) {
	if err := checkName(name); err != nil {
		return "", err
	}
	if word, ok := gatewayfile.Quote(name); ok {
		return word, nil
	}
	return "", fmt.Errorf("the name %q cannot be written in the file", name)
}

// awaitPassword reads a password from in, with prompts if in is a terminal. If ctx ends first, it abandons the blocked
// read, since the process is about to exit.
func awaitPassword(ctx context.Context, in *os.File, prompts io.Writer) (password string, err error) {
	read := func() (string, error) { return readPassword(in) }
	if state, err := term.GetState(int(in.Fd())); err == nil {
		defer func() { _ = term.Restore(int(in.Fd()), state) }()
		read = func() (string, error) { return askPassword(int(in.Fd()), prompts) }
	}

	type result struct {
		password string
		err      error
	}

	done := make(chan result, 1)
	go func() {
		password, err := read()
		done <- result{password, err}
	}()

	select {
	case r := <-done:
		if r.err == nil && r.password == "" {
			return "", errors.New("the password is empty")
		}
		return r.password, r.err
	case <-ctx.Done():
		return "", ctx.Err()
	}
}

func readPassword(in io.Reader) (string, error) {
	text, err := properties.ReadText(in, passwordBytesMax)
	if err != nil {
		return "", fmt.Errorf("the password: %w", err)
	}
	if text = strings.TrimRight(text, "\n"); strings.Contains(text, "\n") {
		return "", errors.New("the password has more than one line")
	}
	return text, nil
}

func askPassword(terminal int, prompts io.Writer) (string, error) {
	var typed []string
	for _, prompt := range []string{"Password: ", "Again: "} {
		fmt.Fprint(prompts, prompt)
		line, err := term.ReadPassword(terminal)
		fmt.Fprintln(prompts)
		if err != nil {
			return "", err
		}
		typed = append(typed, string(line))
	}
	if typed[0] != typed[1] {
		return "", errors.New("the passwords differ")
	}
	return typed[0], nil
}
