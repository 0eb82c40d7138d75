package address

import (
	"errors"
	"fmt"
	"maps"
	"net/url"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/lazy"
)

// forms ends every error.
const forms = "an address is mem:, file:DIR or kafka://[USER:PASSWORD@]HOST:PORT[,HOST:PORT…][?tls=true]"

// Address says where a bus is. The zero value is a bus in memory.
type Address struct {
	// Dir is the directory of a file: address.
	Dir string
	// Seeds are the brokers of a kafka:// address. The fields below are set only with them.
	Seeds []string

	User, Password, Mechanism string

	TLS bool
	// CA, Cert and Key name files. Each implies TLS.
	CA, Cert, Key string
}

const hostExpr = `([\pL\pN_.-]+|\[[0-9a-fA-F:.]+(%\w+)?\])(:\d{1,5})?`

var (
	hostPattern = lazy.Regexp{Expr: `^` + hostExpr + `$`}
	// quotablePattern matches a URL's scheme, or a whole text that is a path or a list of hosts.
	quotablePattern = lazy.Regexp{Expr: `^([\w+.-]+://|[\w./-]+$|(` + hostExpr + `,)*` + hostExpr + `$)`}
)

// Parse reads an address. It ignores white space around the text, such as the line end of a mounted secret.
func Parse(text string) (a Address, err error) {
	text = strings.TrimSpace(strings.TrimPrefix(text, "\ufeff"))
	colon := strings.IndexByte(text, ':')
	scheme, rest := strings.ToLower(text[:colon+1]), text[colon+1:]

	switch {
	case text == "":
		err = errors.New("the address is empty")
	case scheme == "mem:":
		if rest != "" && rest != "//" {
			err = errors.New("nothing may follow mem:, since each call opens a bus of its own")
		}
	case scheme == "file:":
		a.Dir, err = parseDir(rest)
	case scheme == "kafka:" && strings.HasPrefix(rest, "//"):
		err = a.readKafka(rest[2:])
	case quotablePattern.Get().MatchString(text):
		err = fmt.Errorf("%.100q is no known form", quotablePattern.Get().FindString(text))
	default:
		err = errors.New("the address has no known form")
	}
	if err != nil {
		return Address{}, fmt.Errorf("%w; %s", err, forms)
	}
	return a, nil
}

// parseDir reads what follows "file:". That is a path as it stands, or the rest of a URL file:///PATH.
func parseDir(text string) (string, error) {
	switch {
	case text == "":
		return "", errors.New("the directory is missing")
	case strings.Contains(text, "?"):
		return "", errors.New("a directory takes no options")
	case strings.HasPrefix(text, "~/"):
		return "", errors.New("the shell has not expanded ~, so write $HOME")
	case !strings.HasPrefix(text, "//"):
		return text, nil
	case !strings.HasPrefix(text, "///"):
		return "", errors.New("file:// would name a host, so write file:relative/path or file:/absolute/path")
	}

	dir, err := url.PathUnescape(text[2:])
	if err != nil {
		return "", errors.New("in a URL, write % as %25")
	}
	if filepath.VolumeName(dir[1:]) != "" { // file:///C:/data on Windows
		return dir[1:], nil
	}
	return dir, nil
}

// readKafka reads what follows "kafka://". Package url cannot parse a list of hosts.
func (a *Address) readKafka(text string) error {
	if at := strings.LastIndexByte(text, '@'); at >= 0 {
		if err := a.readLogin(text[:at]); err != nil {
			return err
		}
		text = text[at+1:]
	}

	hosts, options, _ := strings.Cut(text, "?")
	for i, host := range strings.Split(strings.TrimSuffix(hosts, "/"), ",") {
		host = strings.TrimSpace(host)
		if !hostPattern.Get().MatchString(host) {
			return fmt.Errorf("broker %d in the list is not HOST or HOST:PORT", i+1)
		}
		a.Seeds = append(a.Seeds, host)
	}
	return a.readOptions(options)
}

func (a *Address) readLogin(text string) error {
	if strings.Contains(text, "?") {
		return errors.New("write ? as %3F in the login, and @ as %40 in an option")
	}

	user, password, _ := strings.Cut(text, ":")
	var userErr, passwordErr error
	a.User, userErr = url.PathUnescape(user)
	a.Password, passwordErr = url.PathUnescape(password)
	if userErr != nil || passwordErr != nil {
		return errors.New("write % as %25 in the login")
	}
	if a.User == "" || a.Password == "" {
		return errors.New("the login needs a user and a password")
	}
	return nil
}

func (a *Address) readOptions(text string) error {
	options, err := url.ParseQuery(text)
	if err != nil {
		return errors.New("the options are not NAME=VALUE&NAME=VALUE, with % written as %25")
	}
	for _, name := range slices.Sorted(maps.Keys(options)) {
		if err := a.setOption(name, options[name]); err != nil {
			return fmt.Errorf("option %.40q %w", name, err)
		}
	}

	hasFiles := a.CA != "" || a.Cert != ""
	switch {
	case a.Key != "" && a.Cert == "":
		return errors.New(`option "key" needs "cert"`)
	case a.Mechanism != "" && a.User == "":
		return errors.New(`option "sasl" needs a login`)
	case hasFiles && options.Has("tls") && !a.TLS:
		return errors.New(`tls=false contradicts the options "ca" and "cert"`)
	}
	a.TLS = a.TLS || hasFiles
	return nil
}

func (a *Address) setOption(name string, values []string) (err error) {
	value := values[0]
	switch name {
	case "tls":
		if a.TLS, err = strconv.ParseBool(value); err != nil {
			return errors.New("is neither true nor false")
		}
	case "ca":
		a.CA = value
	case "cert":
		a.Cert = value
	case "key":
		a.Key = value
	case "sasl":
		a.Mechanism = strings.ToUpper(value)
		if !slices.Contains([]string{"PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"}, a.Mechanism) {
			return errors.New("is none of PLAIN, SCRAM-SHA-256 and SCRAM-SHA-512")
		}
	default:
		return errors.New("is none of tls, ca, cert, key and sasl")
	}

	if len(values) > 1 || value == "" {
		return errors.New("needs exactly one value")
	}
	return nil
}
