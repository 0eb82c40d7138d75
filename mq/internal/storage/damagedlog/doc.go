// Package damagedlog reads what is still intact in a damaged partition log. It changes no file.
//
// When a broker finds a replica's files damaged, it moves them aside (quarantines them), and copies the partition anew
// from another replica. The old files may hold records that the new copy does not. This package finds the intact
// batches that continue the new copy beyond its end, and the records that the new copy lacks.
package damagedlog
