package limits

// WatchBytesMax returns how much memory one connection's watches may take. That is the configured limit, until the
// total of all connections reaches both 16 times that limit and 1 GiB. From then on it is 64 KiB.
func WatchBytesMax(configured, total int) int {
	if total/16 >= max(configured, 64<<20) {
		return min(configured, 64<<10)
	}
	return configured
}
