package limits

// WatchBytesMax returns how many bytes one connection's watches may take. configured is the limit for each connection,
// and total is what the watches of all connections take now.
//
// The result is normally configured. But many connections, each within that limit, could exhaust the server's memory.
// So once total reaches both 16 times the limit and 1 GiB (16 times 64 MiB), a connection gets 64 KiB at most, which
// still serves a client with few watches.
func WatchBytesMax(configured, total int) int {
	if total/16 >= max(configured, 64<<20) {
		return min(configured, 64<<10)
	}
	return configured
}
