package abspath

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"unicode"
)

// CheckExpanded returns an error if one of the paths would create a directory whose name a shell would have expanded.
// A directory of such a name that exists already is accepted, since it may hold data.
func CheckExpanded(dirs ...string) error {
	for _, dir := range dirs {
		for path := filepath.Clean(dir); path != filepath.Dir(path); path = filepath.Dir(path) {
			name := filepath.Base(path)
			if !hasVariable(name) {
				continue
			}
			if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
				return fmt.Errorf("nothing has expanded %q in the data directory %q; build the path with os.Getenv or os.UserHomeDir, "+
					"or create that directory if its name is meant", name, dir)
			}
		}
	}
	return nil
}

// hasVariable looks for $NAME, ${NAME}, $(NAME), %NAME%, and an element that begins with ~.
func hasVariable(path string) bool {
	for element := range strings.SplitSeq(filepath.ToSlash(path), "/") {
		if strings.HasPrefix(element, "~") {
			return true
		}

		_, afterDollar, _ := strings.Cut(element, "$")
		if beginsWithName(strings.TrimLeft(afterDollar, "{(")) {
			return true
		}

		_, afterPercent, _ := strings.Cut(element, "%")
		name, _, closed := strings.Cut(afterPercent, "%")
		if closed && len(name) > 2 && beginsWithName(name) { // two characters are an escape, as in %C3%A9
			return true
		}
	}
	return false
}

func beginsWithName(text string) bool {
	return strings.IndexFunc(text, func(r rune) bool { return unicode.IsLetter(r) || r == '_' }) == 0
}
