package gatewayfile

import (
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/properties"
	"github.com/vivarium-go/vivarium/mq"
)

const fileBytesMax = 64 << 20

// File is the state of reading one file. The zero value is ready for use.
type File struct {
	dir    string // the file's directory, for relative paths
	stores mq.TLSStores
	line   int            // the one being parsed
	lines  map[string]int // line numbers: of each keyword's first use, and of each name given to Once
}

// Keyword defines one kind of line. A line is a keyword followed by its arguments.
type Keyword struct {
	Arguments string // the arguments' names, separated by spaces
	Repeats   bool   // the keyword may occur on several lines
	Apply     func(args []string) error
}

// Number returns a keyword that stores a positive number in field, and then calls validate.
func Number(field *int, validate func() error) Keyword {
	return limit(field, validate, "NUMBER", "1000, in digits alone", strconv.Atoi)
}

// Duration is Number for a limit of time.
func Duration(field *time.Duration, validate func() error) Keyword {
	return limit(field, validate, "DURATION", "90s, 15m or 720h", time.ParseDuration)
}

// limit implements Number and Duration. It refuses 0, which a gateway would read as "use the default".
func limit[T int | time.Duration](field *T, validate func() error, argument, example string, parse func(string) (T, error)) Keyword {
	return Keyword{Arguments: argument, Apply: func(args []string) (err error) {
		if *field, err = parse(args[0]); err != nil || *field <= 0 {
			return fmt.Errorf("%q is not a value above 0 such as %s", args[0], example)
		}
		return validate()
	}}
}

// Load hands a file's text to parse, which calls Parse, and then reads the certificates that the file names. Their
// paths are relative to its directory. The result is nil for a file without TLS. An error names the line.
func (f *File) Load(path string, log *slog.Logger, parse func(text string) error) (*tls.Config, error) {
	secure, err := f.load(path, log, parse)
	if at, ok := errors.AsType[*properties.Error](err); ok {
		return nil, fmt.Errorf("%s%w", properties.Place(path, at.Line, at.Key), at.Err)
	}
	return secure, err
}

// load is Load without the file's name and line in the text of its errors.
func (f *File) load(path string, log *slog.Logger, parse func(text string) error) (*tls.Config, error) {
	f.dir = filepath.Dir(path)
	text, err := Read(path)
	if err != nil {
		return nil, err
	}
	if err := parse(text); err != nil {
		return nil, err
	}
	if f.stores.KeyStore == "" {
		return nil, nil
	}

	secure, err := f.loadTLS(f.dir, log)
	if err != nil {
		return nil, &properties.Error{Line: f.lines["tls-cert"], Err: err}
	}
	return secure, nil
}

// ReadNamed returns the text of another file that a line names. The path is relative to this file's directory.
func (f *File) ReadNamed(path string) (string, error) {
	if !filepath.IsAbs(path) {
		path = filepath.Join(f.dir, path)
	}
	return Read(path)
}

// Read returns the decoded text of a file.
func Read(path string) (string, error) {
	in, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer in.Close()
	text, err := properties.ReadText(in, fileBytesMax)
	if errors.Is(err, properties.ErrTooLong) {
		err = &properties.Error{Err: err}
	}
	return text, err
}

func (f *File) loadTLS(dir string, log *slog.Logger) (*tls.Config, error) {
	stores := f.stores
	for _, path := range []*string{&stores.KeyStore, &stores.KeyFile, &stores.TrustStore} {
		if *path != "" && !filepath.IsAbs(*path) {
			*path = filepath.Join(dir, *path)
		}
	}
	stores.Logger = log
	if stores.TrustStore != "" {
		stores.ClientAuth = tls.RequireAndVerifyClientCert
	}
	return stores.Load()
}

// Parse applies each line of a decoded text to its keyword, which is one of own or one for TLS. Its errors are of type
// *properties.Error.
func (f *File) Parse(text string, own map[string]Keyword) error {
	path := func(field *string) Keyword {
		return Keyword{Arguments: "FILE", Apply: func(args []string) error { *field = args[0]; return nil }}
	}
	known := map[string]Keyword{"tls-cert": path(&f.stores.KeyStore), "tls-key": path(&f.stores.KeyFile), "tls-ca": path(&f.stores.TrustStore)}
	maps.Copy(known, own)

	f.lines = map[string]int{}
	const endOfFile = "\x1a" // which the command copy of Windows appends
	for line := range strings.Lines(strings.TrimSuffix(text, endOfFile)) {
		f.line++
		if line = strings.TrimSpace(line); line == "" || line[0] == '#' {
			continue
		}
		if key, err := f.parseLine(line, known); err != nil {
			return &properties.Error{Line: f.line, Key: key, Err: err}
		}
	}

	if len(f.lines) == 0 {
		return &properties.Error{Err: errors.New("the file has no settings")}
	}
	for _, key := range []string{"tls-key", "tls-ca"} {
		if f.lines[key] != 0 && f.stores.KeyStore == "" {
			return &properties.Error{Line: f.lines[key], Key: key, Err: errors.New("it needs tls-cert")}
		}
	}
	return nil
}

// parseLine also returns the line's keyword, if that is a known one.
func (f *File) parseLine(line string, known map[string]Keyword) (key string, err error) {
	first, rest, err := nextWord(line)
	if err != nil {
		return "", err
	}

	key = strings.ToLower(first.text)
	k, ok := known[key]
	if !ok { // the error does not quote the word, which may be NAME:PASSWORD
		names := slices.Sorted(maps.Keys(known))
		if near := properties.Nearest(key, names); near != "" {
			return "", fmt.Errorf("unknown keyword; did you mean %s and a space?", near)
		}
		return "", fmt.Errorf("a line begins with #, or with a keyword and a space: %s", strings.Join(names, ", "))
	}

	want := len(strings.Fields(k.Arguments))
	args, err := arguments(rest, want)
	switch {
	case err != nil:
		return key, err
	case len(args) != want || slices.Contains(args, ""):
		return key, fmt.Errorf("write %s %s, with quotes around a word that has spaces", key, k.Arguments)
	}
	errRepeated := f.Once(key) // also notes the first line of a keyword that may repeat, for LineOf
	if errRepeated != nil && !k.Repeats {
		return key, errRepeated
	}
	return key, k.Apply(args)
}

// Once notes the current line under a name. It is an error if an earlier line has that name.
func (f *File) Once(name string) error {
	if earlier := f.lines[name]; earlier != 0 {
		return fmt.Errorf("line %d has %s already", earlier, name)
	}
	f.lines[name] = f.line
	return nil
}

// Line returns the number of the line that is being parsed.
func (f *File) Line() int { return f.line }

// LineOf returns the number of the first line with a keyword, or with a name given to Once. It is 0 if there is none.
func (f *File) LineOf(name string) int { return f.lines[name] }
