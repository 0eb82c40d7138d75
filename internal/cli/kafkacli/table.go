package kafkacli

import (
	"fmt"
	"strings"
	"unicode/utf8"

	"github.com/vivarium-go/vivarium/internal/base/escape"
)

// column is a column of a table. A longer cell pushes the rest of its line to the right, unless the column grows.
type column struct {
	title         string
	width         int
	grows, hidden bool
}

func col(title string, width int) column     { return column{title: title, width: width} }
func autoCol(title string, width int) column { return column{title: title, width: width, grows: true} }

func (col column) shownIf(shown bool) column {
	col.hidden = !shown
	return col
}

// missingCell is a cell without a value.
const missingCell = "-"

// numberCell formats n for a cell. A negative n is unknown.
func numberCell[N int32 | int64](n N) string {
	if n < 0 {
		return missingCell
	}
	return fmt.Sprint(n)
}

// table formats the titles and rows. Each row has a cell for every column, hidden ones included.
func table(rows [][]string, columns ...column) escapedText {
	titles := make([]string, len(columns))
	for i := range columns {
		titles[i] = columns[i].title
		for _, row := range rows {
			if columns[i].grows {
				columns[i].width = max(columns[i].width, utf8.RuneCountInString(escape.Name(row[i])))
			}
		}
	}

	var text strings.Builder
	for _, row := range append([][]string{titles}, rows...) {
		gap := ""
		for i, col := range columns {
			if !col.hidden {
				fmt.Fprintf(&text, "%s%-*s", gap, col.width, escape.Name(row[i]))
				gap = " "
			}
		}
		text.WriteByte('\n')
	}
	return escapedText(text.String())
}
