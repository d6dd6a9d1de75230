// This library slows PostgreSQL's disk down by sleeping. The file that SLOW_DISK_FILE names has up to four numbers: the
// microseconds for each write to a table, for each read of WAL during recovery, for pg_ctl start, and for the first such read.
#define _GNU_SOURCE
#include <errno.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

enum access { TABLE_WRITE, WAL_READ, LAUNCH, FIRST_WAL_READ };

// in_recovery points to PostgreSQL's variable InRecovery. It is NULL in other programs. Unlike dlsym, a weak symbol
// also works with the older C library of an unpacked server.
extern bool InRecovery __attribute__((weak));
static bool *const in_recovery = &InRecovery;

static long microseconds(enum access kind) {
	long delays[4] = {0};
	const char *path = getenv("SLOW_DISK_FILE");
	FILE *file = fopen(path ? path : "pg_stat_tmp/slow_disk", "re"); // A server runs in its data directory.
	if (!file)
		return 0;
	int found = fscanf(file, "%ld %ld %ld %ld", &delays[TABLE_WRITE], &delays[WAL_READ], &delays[LAUNCH], &delays[FIRST_WAL_READ]);
	fclose(file);
	return found >= 2 ? delays[kind] : 0;
}

static bool path_contains(int fd, const char *part) {
	char link[64], path[512] = "";
	snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
	return readlink(link, path, sizeof path - 1) > 0 && strstr(path, part);
}

static void sleep_for(long us) {
	struct timespec left = {us / 1000000, us % 1000000 * 1000};
	while (nanosleep(&left, &left) != 0) {
	}
}

static void delay(enum access kind, int fd, const char *part) {
	int saved = errno;
	long us = microseconds(kind);
	if (us > 0 && path_contains(fd, part))
		sleep_for(us);
	errno = saved;
}

// glibc passes the program's arguments to a constructor.
__attribute__((constructor)) static void delay_launch(int argc, char **argv) {
	if (argc > 1 && strcmp(program_invocation_short_name, "pg_ctl") == 0 && strcmp(argv[1], "start") == 0)
		sleep_for(microseconds(LAUNCH));
}

ssize_t pwrite(int fd, const void *buffer, size_t size, off_t offset) {
	if (in_recovery)
		delay(TABLE_WRITE, fd, "/base/");
	return syscall(SYS_pwrite64, fd, buffer, size, offset);
}

ssize_t pread(int fd, void *buffer, size_t size, off_t offset) {
	static const char segment[] = "/000000"; // A linked WAL directory can have any name.
	static bool replaying;
	if (in_recovery && *in_recovery) {
		if (!replaying && (replaying = path_contains(fd, segment)))
			delay(FIRST_WAL_READ, fd, segment);
		delay(WAL_READ, fd, segment);
	}
	return syscall(SYS_pread64, fd, buffer, size, offset);
}
