# Needs a C23 compiler, and libcurl and OpenSSL with their headers: on Debian libcurl4-openssl-dev and libssl-dev.
CFLAGS ?= -O2 -g
# Debian 12's cross compilers are GCC 12, which calls the standard c2x and has only part of it.
# Where offsets in files have 32 bits, readdir fails in folders of many file systems.
override CFLAGS += -std=c2x -D_POSIX_C_SOURCE=200809L -D_FILE_OFFSET_BITS=64
override CFLAGS += -Wall -Wextra -Wpedantic -Wconversion -Werror
LDLIBS = -lcurl -lcrypto -lm
OBJECTS = main.o member.o training.o transfers.o session.o reading.o writing.o layout.o protobuf.o http.o xxh3.o \
          softmax.o data.o device.o waiting.o certificate.o state.o files.o

umbel-client: $(OBJECTS)
	$(CC) $(CFLAGS) $(LDFLAGS) -o $@ $(OBJECTS) $(LDLIBS)

$(OBJECTS): $(wildcard *.h)

# The same program, which stops at the first fault in memory or arithmetic.
checked:
	$(MAKE) clean
	$(MAKE) CFLAGS="-O1 -g -fsanitize=address,undefined -fno-sanitize-recover=all"

# The rules of MISRA C:2012, but for those that misra.txt names. Cppcheck 2.10 has no setting for a newer C.
misra:
	cppcheck --std=c11 --addon=misra --suppress=missingIncludeSystem --suppressions-list=misra.txt --error-exitcode=1 -q .

clean:
	rm -f umbel-client $(OBJECTS)

.PHONY: checked misra clean
