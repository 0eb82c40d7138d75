package escape

import (
	"fmt"
	"runtime"
	"strings"
	"unicode"
)

// ShellWord returns a path or an address as one argument of a suggested command. It adds quotes only where a shell
// needs them, and ./ before a path that would pass for a flag.
func ShellWord(text string) string {
	if strings.HasPrefix(text, "-") {
		text = "./" + text
	}
	if runtime.GOOS == "windows" {
		return windowsWord(text)
	}
	return posixWord(text)
}

func posixWord(text string) string {
	if isWord(text, "_-./:,@%+=#~") && strings.IndexAny(text, "=#~") != 0 {
		return text
	}
	if Name(text) == text {
		return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
	}

	// Only $'…' spells a control character without printing it.
	var quoted strings.Builder
	for _, b := range []byte(text) {
		if b < ' ' || b > '~' || b == '\'' || b == '\\' {
			fmt.Fprintf(&quoted, `\%03o`, b)
		} else {
			quoted.WriteByte(b)
		}
	}
	return "$'" + quoted.String() + "'"
}

// windowsWord uses the only quotes that cmd.exe knows. A file's name cannot contain them.
func windowsWord(text string) string {
	if isWord(text, `_-./:+#~\`) {
		return text
	}
	if strings.HasSuffix(text, `\`) {
		text += `\` // a single backslash would escape the closing quote
	}
	return `"` + Name(text) + `"`
}

// isWord reports whether text is not empty, and has only letters, digits and the given punctuation.
func isWord(text, punctuation string) bool {
	return text != "" && !strings.ContainsFunc(text, func(r rune) bool {
		return !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune(punctuation, r)
	})
}
