package abspath

import (
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"unicode"
)

// WarnOfVariables logs each directory whose path has something that a shell would have expanded. Such a name is valid,
// and may hold data already, so it is neither refused nor expanded.
func WarnOfVariables(log *slog.Logger, dirs ...string) {
	for _, dir := range slices.Compact(slices.Clone(dirs)) {
		if hasVariable(dir) {
			log.Warn("the path of a data directory has a variable or ~ that nothing has expanded, and is used as it is written",
				"directory", dir, "cure", "build the path with os.Getenv or os.UserHomeDir, and move the data there")
		}
	}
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
