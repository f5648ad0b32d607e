"""Writes workbooks in each format that Umbel reads."""

import datetime
import struct
import zipfile

import openpyxl
import xlwt
from openpyxl.xml.constants import REL_NS

from umbel.tables.sheets.xlsb import _record as record

ERROR = "#DIV/0!"
RECORDS = {
    (at, place): it for at, row in enumerate([("id", "x"), (1, 5), (2, 7), (3, 4)]) for place, it in enumerate(row)
}


def write_xlsx(path, cells):
    book = openpyxl.Workbook()
    for (row, column), value in cells.items():
        book.active.cell(row + 1, column + 1, value)
    book.save(path)


def write_xls(path, cells):
    sheet = (book := xlwt.Workbook()).add_sheet("Sheet")
    for (row, column), value in cells.items():
        if value == ERROR:
            sheet.row(row).set_cell_error(column, value)
        elif isinstance(value, tuple):
            sheet.write_rich_text(row, column, [value[0], (value[1], xlwt.easyfont("escapement superscript"))])
        else:
            shown = "yyyy-mm-dd" if isinstance(value, datetime.date) else "General"
            sheet.write(row, column, value, xlwt.easyxf(num_format_str=shown))
    book.save(path)


def xlsb_text(text):
    return struct.pack("<I", len(text)) + text.encode("utf-16-le")


def xlsb_cell(value, strings):
    """Returns the record's type, style and value. A tuple is a text and its superscript."""
    if isinstance(value, tuple):
        strings.append(record(19, b"\1" + xlsb_text("".join(value)) + struct.pack("<IHH", 1, len(value[0]), 1)))
        return 7, 0, struct.pack("<I", len(strings) - 1)
    if isinstance(value, str):
        return (3, 0, b"\7") if value == ERROR else (6, 0, xlsb_text(value))
    if isinstance(value, datetime.date):
        return 5, 1, struct.pack("<d", openpyxl.utils.datetime.to_excel(value))
    return (4, 0, bytes([value])) if isinstance(value, bool) else (5, 0, struct.pack("<d", value))


def write_xlsb(path, cells):
    sheet, strings = record(148, bytes(16)) + record(145), []
    for (row, column), value in sorted(cells.items()):
        kind, style, content = xlsb_cell(value, strings)
        sheet += record(0, struct.pack("<I13x", row)) + record(kind, struct.pack("<II", column, style) + content)
    fonts = [record(43, struct.pack("<6xH18x", raised)) for raised in (0, 1)]
    styles = [record(47, struct.pack("<2xH12x", shown)) for shown in (0, 22)]
    entry = record(156, bytes(8) + xlsb_text("r1") + xlsb_text("Sheet"))
    links = '<Relationships><Relationship Id="r1" Type="{}/{}" Target="{}"/></Relationships>'
    with zipfile.ZipFile(path, "w") as archive:
        archive.writestr("[Content_Types].xml", "<Types/>")
        archive.writestr("_rels/.rels", links.format(REL_NS, "officeDocument", "xl/workbook.bin"))
        archive.writestr("xl/_rels/workbook.bin.rels", links.format(REL_NS, "worksheet", "worksheets/sheet1.bin"))
        archive.writestr("xl/workbook.bin", entry + record(144) + record(132))
        archive.writestr("xl/worksheets/sheet1.bin", sheet + record(146))
        archive.writestr("xl/styles.bin", b"".join([*fonts, record(617, struct.pack("<I", 2)), *styles]))
        archive.writestr("xl/sharedStrings.bin", b"".join([record(159, struct.pack("<I", len(strings)) * 2), *strings]))


def ods_cell(value):
    if isinstance(value, bool):
        return f'office:value-type="boolean" office:boolean-value="{str(value).lower()}">'
    if isinstance(value, datetime.date):
        return f'office:value-type="date" office:date-value="{value.isoformat()}">'
    if not isinstance(value, str):
        return f'office:value-type="float" office:value="{value}">'
    if value.startswith("="):
        return f'table:formula="of:{value}" {ods_cell(4.5)}'
    failed = ' table:formula="of:=1/0" office:string-value=""' * (value == ERROR)
    return f'office:value-type="string"{failed}><text:p>{value.replace("&", "&amp;")}</text:p>'


def write_ods(path, cells):
    xml, above = "", -1
    for row in sorted({row for row, _ in cells}):
        xml += f'<table:table-row table:number-rows-repeated="{row - above - 1}"/>' * (row > above + 1)
        xml, above, left = xml + "<table:table-row>", row, -1
        for column in sorted(column for at, column in cells if at == row):
            xml += f'<table:table-cell table:number-columns-repeated="{column - left - 1}"/>' * (column > left + 1)
            xml, left = f"{xml}<table:table-cell {ods_cell(cells[row, column])}</table:table-cell>", column
        xml += "</table:table-row>"
    names = " ".join(
        f'xmlns:{it}="urn:oasis:names:tc:opendocument:xmlns:{it}:1.0"' for it in ("office", "table", "text")
    )
    with zipfile.ZipFile(path, "w") as archive:
        archive.writestr("mimetype", "application/vnd.oasis.opendocument.spreadsheet")
        archive.writestr("META-INF/manifest.xml", "<manifest/>")
        sheet = f'<table:table table:name="Sheet">{xml}</table:table>'
        archive.writestr("content.xml", f"<office:document-content {names}>{sheet}</office:document-content>")
