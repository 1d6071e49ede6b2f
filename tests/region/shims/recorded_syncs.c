/* A library to preload, which records what a power cut would keep (tests/clients/power_cuts.py).
 *
 * KEYWARD_TEST_MACHINE names a directory. A sync of something in its `disk` writes `synced/INODE`:
 * the content of a file, or the entries of a directory. `links/INODE` keeps each file, so that its
 * inode is not used again. If the file `cut` has a number N and a pattern, the process dies in the
 * Nth sync of a path that matches. Nothing is really synced. */
#define _GNU_SOURCE
#include <dirent.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <limits.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;

static int is_cut(int machine, const char *path) {
    static int matches;
    char text[256] = {0}, pattern[256];
    int number, file = openat(machine, "cut", O_RDONLY | O_CLOEXEC);
    if (file < 0) return 0;
    ssize_t length = read(file, text, sizeof text - 1);
    close(file);
    if (length <= 0 || sscanf(text, "%d %255s", &number, pattern) != 2) return 0;
    return fnmatch(pattern, path, 0) == 0 && ++matches == number;
}

static void keep(int machine, int directory, const char *name, unsigned long inode) {
    char link[64];
    snprintf(link, sizeof link, "links/%lu", inode);
    /* The link may exist already, and the file may be gone. */
    if (linkat(directory, name, machine, link, AT_SYMLINK_FOLLOW) != 0) return;
}

static void record(int machine, const char *open_file) {
    char name[64], buffer[65536];
    struct stat status;
    int from = open(open_file, O_RDONLY | O_CLOEXEC);
    int to = openat(machine, "draft", O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0600);
    if (from < 0 || to < 0 || fstat(from, &status) != 0) abort();
    snprintf(name, sizeof name, "synced/%lu", (unsigned long)status.st_ino);
    if (S_ISDIR(status.st_mode)) {
        DIR *directory = fdopendir(from);
        for (struct dirent *entry; (entry = readdir(directory));) {
            if (entry->d_name[0] == '.' || fstatat(from, entry->d_name, &status, 0) != 0) continue;
            int is_directory = S_ISDIR(status.st_mode);
            if (!is_directory) keep(machine, from, entry->d_name, status.st_ino);
            dprintf(to, "%c %lu %s\n", is_directory ? 'd' : 'f', (unsigned long)status.st_ino, entry->d_name);
        }
        closedir(directory);
    } else {
        keep(machine, AT_FDCWD, open_file, status.st_ino);
        for (ssize_t length; (length = read(from, buffer, sizeof buffer)) > 0;)
            if (write(to, buffer, length) != length) abort();
        close(from);
    }
    close(to);
    if (renameat(machine, "draft", machine, name) != 0) abort();
}

int fsync(int fd) {
    const char *directory = getenv("KEYWARD_TEST_MACHINE");
    char open_file[64], path[PATH_MAX] = {0}, disk[PATH_MAX];
    snprintf(open_file, sizeof open_file, "/proc/self/fd/%d", fd);
    snprintf(disk, sizeof disk, "%s/disk", directory);
    if (readlink(open_file, path, sizeof path - 1) < 0 || strncmp(path, disk, strlen(disk)) != 0) return 0;
    pthread_mutex_lock(&lock);
    int machine = open(directory, O_RDONLY | O_CLOEXEC);
    if (is_cut(machine, path)) raise(SIGKILL);
    record(machine, open_file);
    close(machine);
    pthread_mutex_unlock(&lock);
    return 0;
}

int fdatasync(int fd) { return fsync(fd); }
