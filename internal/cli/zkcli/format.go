package zkcli

import (
	"fmt"
	"strings"

	"github.com/vivarium-go/vivarium/zk"
)

// statText formats a Stat as zkCli prints it.
func statText(s zk.Stat) string {
	const javaDate = "Mon Jan 02 15:04:05 MST 2006"
	return fmt.Sprintf("cZxid = 0x%x\nctime = %s\nmZxid = 0x%x\nmtime = %s\npZxid = 0x%x\ncversion = %d\ndataVersion = %d\naclVersion = %d\nephemeralOwner = 0x%x\ndataLength = %d\nnumChildren = %d",
		uint64(s.Czxid), s.CreatedAt().Format(javaDate), uint64(s.Mzxid), s.ModifiedAt().Format(javaDate), uint64(s.Pzxid),
		s.Cversion, s.Version, s.Aversion, uint64(s.EphemeralOwner), s.DataLength, s.NumChildren)
}

// hexDump formats data as get -x prints it, sixteen bytes a line.
func hexDump(data []byte) string {
	if len(data) == 0 {
		return ""
	}
	var b strings.Builder
	b.WriteString("         +-------------------------------------------------+\n" +
		"         |  0  1  2  3  4  5  6  7  8  9  a  b  c  d  e  f |\n" +
		"+--------+-------------------------------------------------+----------------+")
	for at := 0; at < len(data); at += 16 {
		line := data[at:min(at+16, len(data))]
		text := make([]byte, len(line))
		for i, c := range line {
			text[i] = c
			if c <= 0x1f || c >= 0x7f {
				text[i] = '.'
			}
		}
		fmt.Fprintf(&b, "\n|%08x|%-49s|%-16s|", at, fmt.Sprintf(" % x", line), text)
	}
	b.WriteString("\n+--------+-------------------------------------------------+----------------+")
	return b.String()
}
