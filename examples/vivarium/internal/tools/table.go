package tools

import (
	"fmt"
	"strings"
	"unicode/utf8"
)

// column is a column of a table. A longer cell pushes the rest of its line to the right, unless the column grows.
type column struct {
	title         string
	width         int
	grows, hidden bool
}

func col(title string, width int) column     { return column{title: title, width: width} }
func growing(title string, width int) column { return column{title: title, width: width, grows: true} }

func (col column) when(shown bool) column {
	col.hidden = !shown
	return col
}

// missing is a cell without a value.
const missing = "-"

// known returns a cell for a number that is negative if it is unknown.
func known[N int32 | int64](n N) string {
	if n < 0 {
		return missing
	}
	return fmt.Sprint(n)
}

// table returns the titles and the rows, which have a cell for each column, hidden ones too.
func table(rows [][]string, columns ...column) string {
	titles := make([]string, len(columns))
	for i := range columns {
		titles[i] = columns[i].title
		for _, row := range rows {
			if columns[i].grows {
				columns[i].width = max(columns[i].width, utf8.RuneCountInString(row[i]))
			}
		}
	}
	var text strings.Builder
	for _, row := range append([][]string{titles}, rows...) {
		gap := ""
		for i, col := range columns {
			if !col.hidden {
				fmt.Fprintf(&text, "%s%-*s", gap, col.width, row[i])
				gap = " "
			}
		}
		text.WriteByte('\n')
	}
	return text.String()
}
